//! Polls the DNS records of names that fail validation, and ends their backoff when the records change.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use hickory_resolver::proto::rr::RecordType;
use registry::acme::{Change, Name, OPERATOR, Rate, Records};
use registry_client::hex::to_hex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::context::{Context, now};
use super::follow::Known;
use super::hook;
use super::wanted::Wanted;
use crate::control::Resolver;

const INTERVAL: Duration = Duration::from_secs(5);
/// Between two names, which bounds the rate of queries and the sockets in use.
const SPACING: Duration = Duration::from_millis(100);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Some CDNs change their addresses all the time, and each retry uses the CA's and the tenant's limits.
const RETRIES: Rate = Rate {
    count: 3,
    period: Duration::from_secs(3 * 3600),
};
/// Sets of records that cause no second retry.
const REMEMBERED: usize = 8;

/// The digest of each failing name's records at its last order; `None` if the name did not resolve then.
#[derive(Default)]
struct SeenRecords(BTreeMap<Wanted, Option<String>>);

impl SeenRecords {
    /// Returns the current digest if it is a change. A name that starts to resolve has changed, and one that stops has not.
    fn changed(&mut self, wanted: &Wanted, current: Option<String>) -> Option<String> {
        let before = self.0.entry(wanted.clone()).or_insert_with(|| {
            tracing::info!(
                name = wanted.name,
                "waiting for a change of the DNS records"
            );
            current.clone()
        });
        current.filter(|digest| before.as_ref() != Some(digest))
    }
}

pub(super) async fn run(context: &Context, known: watch::Receiver<Known>) -> Infallible {
    let mut seen = SeenRecords::default();
    loop {
        sleep(INTERVAL).await;
        let failing = failing(context, &known.borrow().records);
        seen.0.retain(|it, _| failing.binary_search(it).is_ok());
        for (wanted, current) in look_up_all(context, failing).await {
            let Some(current) = seen.changed(&wanted, current) else {
                continue;
            };
            let decide = |records: &Records| retry(&wanted.name, records, &current, now());
            if decide(&known.borrow().records).is_none() {
                continue;
            }
            let change = |records: &Records| {
                Vec::from_iter(decide(records).map(|it| Change::Name(&wanted.name, it)))
            };
            match context.update(&wanted, change).await {
                Ok(()) => tracing::info!(name = wanted.name, "DNS records changed: ordering again"),
                Err(error) => {
                    tracing::warn!(name = wanted.name, %error, "cannot end the ACME backoff")
                }
            }
            seen.0.insert(wanted, Some(current));
        }
    }
}

/// The names whose last order failed, sorted: the tenants', and the operator's in the served zone, which may not be delegated yet.
fn failing(context: &Context, records: &Records) -> Vec<Wanted> {
    let mut failing = Vec::new();
    for status in &context.metrics.acme.status().names {
        let is_served = hook::is_served(context, &status.name);
        if let Some(tenant) = status.tenant.as_deref().or(is_served.then_some(OPERATOR))
            && records
                .names
                .get(&status.name)
                .is_some_and(|it| it.failure.is_some())
        {
            failing.push(Wanted {
                name: status.name.clone(),
                tenant: tenant.into(),
                owner: None,
                served: None,
            });
        }
    }
    failing.sort_unstable();
    failing
}

/// A name whose lookup fails has no digest.
async fn look_up_all(context: &Context, names: Vec<Wanted>) -> Vec<(Wanted, Option<String>)> {
    let (mut resolver, mut lookups) = (None, JoinSet::new());
    for wanted in names {
        let resolver = resolver.get_or_insert_with(|| context.resolver()).clone();
        lookups.spawn(async move {
            let digest = timeout(LOOKUP_TIMEOUT, look_up(&resolver, &wanted.name)).await;
            (wanted, digest.ok().flatten())
        });
        sleep(SPACING).await;
    }
    lookups.join_all().await
}

/// A digest of the records that lead the CA to a name's challenge.
async fn look_up(resolver: &Resolver, name: &str) -> Option<String> {
    // No resolver accepts every spelling of a wildcard.
    let name = &name.replacen('*', "wildcard", 1);
    let records = [
        resolver.records(name, RecordType::A).await?,
        resolver.records(name, RecordType::AAAA).await?,
        resolver
            .records(&format!("_acme-challenge.{name}"), RecordType::CNAME)
            .await?,
    ];
    let digest = digest(&SHA256, records.concat().join(" ").as_bytes());
    Some(to_hex(&digest.as_ref()[..8]))
}

/// The name's record with its backoff ended, if DNS records with this digest allow that now. Pure.
fn retry(name: &str, records: &Records, digest: &str, now: u64) -> Option<Name> {
    let mut record = records.name(name);
    let failure = record.failure.as_mut().filter(|it| !it.rate_limited)?;
    let retries = &mut record.dns_retries;
    if now < retries.budget.available_at(RETRIES) || retries.digests.iter().any(|it| it == digest) {
        return None;
    }
    retries.budget.take(RETRIES, now);
    if retries.digests.len() >= REMEMBERED {
        retries.digests.remove(0);
    }
    retries.digests.push(digest.to_owned());
    // The delays start over, because the CA may still have the old records in its cache.
    (failure.count, failure.retry_at) = (0, now);
    Some(record)
}

#[cfg(test)]
mod tests {
    use registry::acme::Failure;

    use super::*;

    /// The retries in ten hours, if a name cycles through this many sets of records, one a minute.
    fn retries(sets: u64, rate_limited: bool) -> usize {
        let failure = Failure {
            count: 5,
            at: 0,
            error: String::new(),
            retry_at: u64::MAX,
            rate_limited,
        };
        let record = Name {
            failure: Some(failure),
            ..Name::default()
        };
        let (mut records, mut count) = (Records::default(), 0);
        records.names.insert("a".into(), record.into());
        for minute in 0..600 {
            if let Some(record) = retry("a", &records, &(minute % sets).to_string(), 60 * minute) {
                records.names.insert("a".into(), record.into());
                count += 1;
            }
        }
        count
    }

    #[test]
    fn a_name_that_starts_to_resolve_has_changed() {
        let wanted = Wanted {
            name: "*.k8s.example.org".to_owned(),
            tenant: OPERATOR.into(),
            owner: None,
            served: None,
        };
        let changes = |lookups: [Option<&str>; 3]| {
            let mut seen = SeenRecords::default();
            lookups.map(|it| seen.changed(&wanted, it.map(str::to_owned)).is_some())
        };
        assert_eq!(changes([None, None, Some("a")]), [false, false, true]);
        assert_eq!(changes([Some("a"), None, Some("a")]), [false; 3]);
        assert_eq!(changes([Some("a"), None, Some("b")]), [false, false, true]);
    }

    #[test]
    fn changing_records_cause_few_retries_and_none_against_a_rate_limit() {
        assert_eq!(retries(2, false), 2);
        assert_eq!(retries(600, false), 3 + 9);
        assert_eq!(retries(600, true), 0);
    }
}
