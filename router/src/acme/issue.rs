//! One attempt to obtain a certificate: take the name's lock, order or resume, and store the result.

use std::path::Path;
use std::time::{Duration, Instant};

use certificates::pem::{chain_to_pem, parse_chain};
use config::router::ChallengeKind;
use instant_acme::Account;
use rcgen::KeyPair;
use registry::acme::{
    Ca, Certificate, Challenge, Cleanup, Ledger, LedgerError, Lock, Name, Records,
};
use registry::store::StoreError;
use registry_client::jitter::fraction;
use tokio::time::sleep;

use super::client::Client;
use super::context::{Context, now};
use super::error::AcmeError;
use super::fault::{Fault, Setback};
use super::order::{self, Request, Solver};
use super::outcome::Claim;
use super::schedule::{Rules, failures};
use super::wanted::Wanted;
use super::{account, cleanup, delegation, hook, renewal_info, timing};
use crate::tls::{AutomaticCertificates, Challenges};

/// Attempts to take a lock while other orders change the same budgets.
const CLAIMS: usize = 8;
/// Time for the other routers to see a challenge that this one has seen.
const PROPAGATION: Duration = Duration::from_secs(1);
/// How long this router may take to see its own challenge.
const FOLLOWING: Duration = Duration::from_secs(10);

/// An order that this router holds the lock for.
struct Attempt<'a> {
    context: &'a Context,
    ledger: &'a Ledger<'a>,
    lock: &'a Lock,
    claim: Claim<'a>,
    /// As of the claim, with the DNS-01 records that were added since.
    record: Name,
    /// Whether the CA has accepted the order.
    has_order: bool,
    /// See [`delegation::alias`].
    alias: Option<String>,
}

/// Orders a certificate if the store still says that one is due at this CA, and returns whether it
/// did. The order's own failure is stored with the name.
///
/// # Errors
/// A problem that concerns every name: the CA, the account or the store.
pub(super) async fn issue(
    context: &Context,
    rules: &Rules,
    wanted: &Wanted,
    ca: Ca,
    client: &Client,
) -> Result<bool, AcmeError> {
    let (ledger, accounts) = (context.ledger()?, context.ledger_of(ca)?);
    client.directory().await.map_err(AcmeError::other)?;
    let Some(account) = account::open(context, context.ca(ca), &accounts, client).await? else {
        return Ok(false);
    };
    let alias = delegation::alias(context, wanted).await;
    let Some((lock, claim, record)) = claim(rules, &ledger, wanted, ca).await? else {
        return Ok(false);
    };
    let mut attempt = Attempt {
        context,
        ledger: &ledger,
        lock: &lock,
        claim,
        record,
        has_order: false,
        alias,
    };
    let work = async {
        let result = attempt.run(client, &account).await;
        let result = result.map_err(|error| attempt.classify(&error, client));
        attempt.finish(rules, &result).await?;
        match result {
            Err(Setback { fault, error, .. }) if fault.is_outage() => {
                if fault == Fault::AccountGone {
                    account::forget(&accounts, &account).await?;
                }
                Err(AcmeError::Other(error))
            }
            _ => Ok(true),
        }
    };
    let saved = ledger.holding(&lock, work).await;
    ledger.unlock(lock).await;
    saved
}

/// Takes the lock and charges the budgets, in one transaction.
async fn claim<'a>(
    rules: &Rules,
    ledger: &Ledger<'_>,
    wanted: &'a Wanted,
    ca: Ca,
) -> Result<Option<(Lock, Claim<'a>, Name)>, LedgerError> {
    for _ in 0..CLAIMS {
        let read = ledger.read(&wanted.name, &wanted.payers()).await?;
        let claimed = Claim::new(rules, wanted, &read, now());
        let Some((claim, changes)) = claimed.filter(|it| it.0.ca == ca) else {
            break;
        };
        if let Some(lock) = ledger
            .lock(&read, &wanted.name, &claim.lock, &changes)
            .await?
        {
            return Ok(Some((lock, claim, read.name(&wanted.name))));
        }
    }
    Ok(None)
}

fn request<'a>(
    context: &Context,
    wanted: &'a Wanted,
    ca: Ca,
    record: &Name,
    is_delegated: bool,
) -> Request<'a> {
    let mut challenges = match wanted.is_operators() {
        true => vec![ChallengeKind::Dns01],
        false => context.config.challenges.clone(),
    };
    if is_delegated {
        challenges.insert(0, ChallengeKind::Dns01);
    }
    let first = failures(record) as usize % challenges.len();
    challenges.rotate_left(first);
    let previous = record.certificate.as_ref();
    let advised = previous.filter(|it| it.window.is_some() && it.ca == ca);
    Request {
        name: &wanted.name,
        challenges,
        replaces: advised.and_then(|it| renewal_info::identifier(&it.chain)),
    }
}

/// The record of what the CA returned, if routers can serve it.
fn certificate(
    context: &Context,
    name: &str,
    ca: Ca,
    chain: &str,
    key: &str,
) -> Result<Certificate, AcmeError> {
    let invalid = |it| {
        AcmeError::Known(
            Fault::OrderLost,
            format!("the CA returned an invalid certificate: {it}"),
        )
    };
    let chain = parse_chain(chain.as_bytes()).map_err(|it| invalid(it.to_string()))?;
    let (chain, key) = (chain_to_pem(&chain), key.as_bytes());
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
        ca,
        early_renewals: 0,
    })
}

impl Attempt<'_> {
    async fn run(&mut self, client: &Client, account: &Account) -> Result<Certificate, AcmeError> {
        let (context, wanted, ca) = (self.context, self.claim.wanted, self.claim.ca);
        let request = request(context, wanted, ca, &self.record, self.alias.is_some());
        let (mut order, key) = match self.resumable(account) {
            Some((url, key)) => {
                tracing::info!(name = wanted.name, "resuming an ACME order");
                self.has_order = true;
                (account.order(url).await?, key)
            }
            None => {
                let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                    .map_err(AcmeError::other)?
                    .serialize_pem();
                let sealed = context.keys.seal(&wanted.name, key.as_bytes())?;
                let order = order::create(client, account, &request).await?;
                self.has_order = true;
                let (claim, url) = (&self.claim, order.url());
                let store = |it: &mut Name| claim.accepted(it, url, account.id(), &sealed, now());
                context.edit(wanted, store).await?;
                (order, key)
            }
        };
        let chain = order::complete(client, &mut order, &request, &key, self).await?;
        certificate(context, &wanted.name, ca, &chain, &key)
    }

    /// The URL and the private key of the stored order, if this account can complete it.
    fn resumable(&self, account: &Account) -> Option<(String, String)> {
        let pending = self.record.pending.get(&self.claim.ca);
        let pending = pending.filter(|it| it.account == account.id())?;
        let key = self
            .context
            .keys
            .open(&self.claim.wanted.name, &pending.key);
        Some((pending.url.clone(), String::from_utf8(key.ok()?).ok()?))
    }

    fn classify(&self, error: &AcmeError, client: &Client) -> Setback {
        let (name, last) = (&self.claim.wanted.name, client.last());
        let fault = match error {
            AcmeError::Known(fault, _) => *fault,
            AcmeError::Ledger(_) | AcmeError::Seal(_) => Fault::Outage,
            _ => Fault::of_request(name, self.has_order, last.status, error.problem()),
        };
        match fault {
            Fault::Unfinished => error.setback(fault, last.retry_after),
            _ => error.setback(fault, client.retry_after()),
        }
    }

    /// Stores the result, and removes the DNS-01 records of an order that has ended.
    async fn finish(
        &self,
        rules: &Rules,
        result: &Result<Certificate, Setback>,
    ) -> Result<(), LedgerError> {
        let (context, claim) = (self.context, &self.claim);
        let (name, tenant) = (&*claim.wanted.name, &*claim.wanted.tenant);
        let ca = context.ca(claim.ca).directory;
        match result {
            Ok(_) => {
                tracing::info!(name, tenant, ca, "certificate issued");
                context.metrics.acme.count_order(true);
            }
            Err(it) if matches!(it.fault, Fault::Name | Fault::RateLimit | Fault::OrderLost) => {
                tracing::warn!(name, tenant, ca, error = it.error, "ACME order failed");
                context.metrics.acme.count_order(false);
            }
            Err(it) => tracing::info!(name, tenant, ca, error = it.error, "ACME order delayed"),
        }
        let decide = |read: &Records| match result {
            Ok(certificate) => claim.issued(rules, certificate.clone(), read, now()),
            Err(setback) => claim.failed(rules, setback, read, now(), fraction()),
        };
        context.update(claim.wanted, decide).await?;
        if !self.record.txt_records.is_empty() {
            let read = self.ledger.read(name, &claim.wanted.payers()).await?;
            if read.name(name).pending.is_empty() {
                cleanup::remove(context, claim.wanted, &self.record).await?;
            }
        }
        Ok(())
    }
}

impl Solver for Attempt<'_> {
    async fn answer(&mut self, challenge: Challenge) -> Result<(), AcmeError> {
        let (Challenge::Http(proof) | Challenge::TlsAlpn(proof)) = challenge.clone();
        let store = |record: &mut Name| {
            if let Some(order) = record.pending.get_mut(&self.claim.ca) {
                order.challenge = Some(challenge.clone());
            }
        };
        self.context.edit(self.claim.wanted, store).await?;
        // Routers also answer the challenge of each lock.
        self.claim.lock.challenge = Some(challenge);
        self.ledger
            .update_order(self.lock, &self.claim.lock)
            .await?;
        let name = &self.claim.wanted.name;
        await_routers(self.context, |active| active.has(name, &proof)).await
    }

    async fn publish(&mut self, value: String) -> Result<(), AcmeError> {
        let (context, wanted) = (self.context, self.claim.wanted);
        let add = |it: &mut Name| {
            let cleanup = Cleanup {
                alias: self.alias.clone(),
                ..Cleanup::default()
            };
            it.txt_records.insert(value.clone(), cleanup);
        };
        if let Some(earlier) = self.record.txt_records.get(&value) {
            // An interrupted attempt may or may not have added it, and a hook may reject a duplicate.
            let record = hook::record_name(&wanted.name, earlier.alias.as_deref());
            let _ = hook::run(context, "cleanup", &record, &value).await;
        }
        // Stored first: a hook that fails or is killed may have added the record all the same.
        add(&mut self.record);
        context.edit(wanted, add).await?;
        let record = hook::record_name(&wanted.name, self.alias.as_deref());
        if hook::is_served(context, &record) {
            let has_value =
                |active: &Challenges| active.txt_values(&record).iter().any(|it| **it == *value);
            return await_routers(context, has_value).await;
        }
        let presented = hook::run(context, "present", &record, &value).await;
        presented.map_err(|error| error.blame(Fault::Name))
    }
}

/// Waits until this router has seen a stored challenge, and then gives the others time to see it.
async fn await_routers(
    context: &Context,
    is_active: impl Fn(&Challenges) -> bool,
) -> Result<(), AcmeError> {
    let published = context.control.published();
    let begun = Instant::now();
    while !is_active(&published.load().challenges) {
        if begun.elapsed() > FOLLOWING {
            return Err(StoreError::Unavailable("its watch is behind".to_owned()).into());
        }
        sleep(Duration::from_millis(20)).await;
    }
    if context.is_shared() {
        sleep(PROPAGATION).await;
    }
    Ok(())
}
