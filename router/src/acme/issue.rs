//! One attempt to obtain a certificate: take the name's lock, order, and store the result.

use std::path::Path;
use std::time::{Duration, Instant};

use certificates::pem::{chain_to_pem, parse_chain};
use config::router::ChallengeKind;
use registry::acme::{
    Certificate, Challenge, Change, Failure, Ledger, LedgerError, Lock, Name, Order, Records,
};
use registry::store::StoreError;
use registry_client::jitter::fraction;
use tokio::time::sleep;

use super::client::Client;
use super::context::{Context, now};
use super::error::AcmeError;
use super::order::{Issued, Request, Solver, order};
use super::schedule::{Job, Step};
use super::wanted::Wanted;
use super::{account, hook, renewal_info, timing};
use crate::tls::AutomaticCertificates;

/// Attempts to take a lock while other orders change the same budgets.
const CLAIMS: usize = 8;
/// Time for the other routers to see a challenge that this one has seen.
const PROPAGATION: Duration = Duration::from_secs(1);
/// How long this router may take to see its own challenge.
const FOLLOWING: Duration = Duration::from_secs(10);
/// How long a result is kept in memory while the store is unreachable.
const SAVING: Duration = Duration::from_secs(3600);

/// An order that this router holds the lock for.
struct Attempt<'a> {
    context: &'a Context,
    ledger: &'a Ledger<'a>,
    wanted: &'a Wanted,
    lock: &'a Lock,
    order: Order,
    /// The value of the TXT record that has to be removed.
    published: Option<String>,
}

/// Orders a certificate if the store still says that one is due. The order's own failure is stored
/// with the name.
///
/// # Errors
/// A problem that concerns every name: the CA, the account or the store.
pub(super) async fn issue(context: &Context, wanted: &Wanted) -> Result<(), AcmeError> {
    let ledger = context.ledger()?;
    let read = ledger.read(&wanted.name, &wanted.tenant).await?;
    if !matches!(context.rules.step(wanted, &read, now()), Step::Order(_)) {
        return Ok(());
    }
    let (client, _) = Client::connect(&context.config)
        .await
        .map_err(AcmeError::other)?;
    let Some(account) = account::open(context, &ledger, &client).await? else {
        return Ok(());
    };
    let Some((lock, claimed, read)) = claim(context, &ledger, wanted).await? else {
        return Ok(());
    };
    let mut attempt = Attempt {
        context,
        ledger: &ledger,
        wanted,
        lock: &lock,
        order: claimed,
        published: None,
    };
    let work = async {
        let request = request(
            context,
            wanted,
            read.names.get(&wanted.name).map(|it| &**it),
        );
        let issued = order(&account, &request, &mut attempt).await;
        let saved = match issued.and_then(|it| certificate(context, &wanted.name, &it)) {
            Err(error @ AcmeError::Ledger(_)) => Err(error),
            Err(error) if error.is("accountDoesNotExist") => {
                let forgotten = account::forget(&ledger, &account).await;
                Err(forgotten.map_or_else(Into::into, |()| error))
            }
            result => attempt.finish(result, client.retry_after()).await,
        };
        attempt.clean_up().await;
        saved
    };
    let saved = ledger.holding(&lock, work).await;
    ledger.unlock(lock).await;
    saved
}

/// Takes the lock and charges the budgets, in one transaction.
async fn claim(
    context: &Context,
    ledger: &Ledger<'_>,
    wanted: &Wanted,
) -> Result<Option<(Lock, Order, Records)>, LedgerError> {
    for _ in 0..CLAIMS {
        let (read, now) = (ledger.read(&wanted.name, &wanted.tenant).await?, now());
        let Step::Order(job) = context.rules.step(wanted, &read, now) else {
            break;
        };
        let order = Order {
            tenant: wanted.tenant.to_string(),
            renewal: job == Job::Renewal,
            challenge: None,
        };
        let budgets = context
            .rules
            .charge_order(wanted, job, &read, now)
            .into_iter();
        let changes: Vec<_> = budgets.map(|(who, it)| Change::Budget(who, it)).collect();
        if let Some(lock) = ledger.lock(&read, &wanted.name, &order, &changes).await? {
            return Ok(Some((lock, order, read)));
        }
    }
    Ok(None)
}

fn request<'a>(context: &Context, wanted: &'a Wanted, record: Option<&Name>) -> Request<'a> {
    let mut challenges = match wanted.is_operators() {
        true => vec![ChallengeKind::Dns01],
        false => context.config.challenges.clone(),
    };
    let failures = record
        .and_then(|it| it.failure.as_ref())
        .map_or(0, |it| it.count);
    let first = failures as usize % challenges.len();
    challenges.rotate_left(first);
    let previous = record.and_then(|it| it.certificate.as_ref());
    let advised = previous.filter(|it| it.window.is_some());
    Request {
        name: &wanted.name,
        challenges,
        replaces: advised.and_then(|it| renewal_info::identifier(&it.chain)),
    }
}

/// The record of what the CA returned, if routers can serve it.
fn certificate(context: &Context, name: &str, issued: &Issued) -> Result<Certificate, AcmeError> {
    let invalid = |it| AcmeError::Other(format!("the CA returned an invalid certificate: {it}"));
    let chain = parse_chain(issued.chain.as_bytes()).map_err(|it| invalid(it.to_string()))?;
    let (chain, key) = (chain_to_pem(&chain), issued.key.as_bytes());
    let parsed = AutomaticCertificates::parse(name, Path::new(name), chain.as_bytes(), key);
    let not_after = parsed.map_err(invalid)?.not_after().try_into().unwrap_or(0);
    let now = now();
    if not_after <= now {
        return Err(invalid("it has expired".to_owned()));
    }
    Ok(Certificate {
        chain,
        key: context.keys.seal(name, key)?,
        issued: now,
        not_after,
        renew_at: timing::renew_at(now, not_after, fraction()),
        check_at: now,
        window: None,
    })
}

impl Attempt<'_> {
    /// Stores the result. It waits for a store that is unreachable: a lost certificate would count
    /// against the CA's limits all the same.
    async fn finish(
        &self,
        result: Result<Certificate, AcmeError>,
        retry_after: Option<u64>,
    ) -> Result<(), AcmeError> {
        let (name, tenant) = (&*self.wanted.name, &*self.wanted.tenant);
        match &result {
            Ok(_) => tracing::info!(name, tenant, "certificate issued"),
            Err(error) => tracing::warn!(name, tenant, error = error.line(), "ACME order failed"),
        }
        self.context.metrics.acme.count_order(result.is_ok());
        let begun = Instant::now();
        loop {
            match self.save(&result, retry_after).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(LedgerError::Store(StoreError::Unavailable(_) | StoreError::Full))
                    if begun.elapsed() < SAVING =>
                {
                    sleep(Duration::from_secs(1)).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// False if a record changed in between.
    async fn save(
        &self,
        result: &Result<Certificate, AcmeError>,
        retry_after: Option<u64>,
    ) -> Result<bool, LedgerError> {
        let (name, tenant) = (&*self.wanted.name, &*self.wanted.tenant);
        let ledger = self.context.ledger()?;
        let (read, now) = (ledger.read(name, tenant).await?, now());
        let mut record = read
            .names
            .get(name)
            .map(|it| Name::clone(it))
            .unwrap_or_default();
        let mut changes = Vec::new();
        match result {
            Ok(certificate) => {
                if record.certificate.is_none() {
                    let budget = self
                        .context
                        .rules
                        .charge_certificate(read.budget(tenant), now);
                    changes.push(Change::Budget(tenant, budget));
                }
                record.certificate = Some(certificate.clone());
                record.failure = None;
            }
            // This router lost its lock, and another one got the certificate.
            Err(_)
                if record
                    .certificate
                    .as_ref()
                    .is_some_and(|it| now < it.renew_at) =>
            {
                return Ok(true);
            }
            Err(error) => {
                let count = record.failure.map_or(1, |it| it.count.saturating_add(1));
                let certificate = record.certificate.as_ref();
                record.failure = Some(Failure {
                    count,
                    at: now,
                    error: error.line(),
                    retry_at: timing::retry_at(count, certificate, retry_after, now, fraction()),
                    rate_limited: error.is("rateLimited"),
                });
            }
        }
        changes.push(Change::Name(name, record));
        ledger.write(&read, &changes).await
    }

    async fn clean_up(&mut self) {
        let name = &self.wanted.name;
        if let (Some(dns), Some(value)) = (&self.context.config.dns, self.published.take())
            && let Err(error) = hook::run(dns, "cleanup", name, &value).await
        {
            tracing::warn!(name, error = error.line(), "cannot remove a DNS-01 record");
        }
    }
}

impl Solver for Attempt<'_> {
    async fn answer(&mut self, challenge: Challenge) -> Result<(), AcmeError> {
        let (Challenge::Http(proof) | Challenge::TlsAlpn(proof)) = challenge.clone();
        self.order.challenge = Some(challenge);
        self.ledger.update_order(self.lock, &self.order).await?;
        let (published, begun) = (self.context.control.published(), Instant::now());
        while !published.load().challenges.has(&self.wanted.name, &proof) {
            if begun.elapsed() > FOLLOWING {
                return Err(StoreError::Unavailable("its watch is behind".to_owned()).into());
            }
            sleep(Duration::from_millis(20)).await;
        }
        if self.context.is_shared() {
            sleep(PROPAGATION).await;
        }
        Ok(())
    }

    async fn publish(&mut self, value: String) -> Result<(), AcmeError> {
        let dns = self.context.config.dns.as_ref();
        let dns = dns.expect("the parser rejects dns-01 without a hook");
        // A hook that fails may have added the record all the same.
        let value = self.published.insert(value);
        hook::run(dns, "present", &self.wanted.name, value).await
    }
}
