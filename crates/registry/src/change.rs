//! Changes of the store that the API makes: read, decide, commit; once more if somebody else came
//! between. The decisions are pure and stand beside the call that makes them.

mod announce;
pub mod client_ca;
mod dry_run;
mod evict;
mod group;
mod limits;
mod owners;
mod part;
mod ports;
mod queue;
mod quota;
mod renew;
mod routes;
pub mod sweep;
mod tokens;
mod write;
mod zones;

use std::time::Duration;

use config::route::HostMatch;
use registry_client::jitter::fraction;

use super::claims::{self, Basis, Claim, Refusal};
use super::keys::{self, STORE_FORMAT, STORE_ID};
use super::shared::RouteRegistry;
use super::store::{Committed, KeyValue, Listing, Revision, StoreError, TooLarge, Transaction};
use super::tenant_locks::TooManyWait;
use super::view::View;
use crate::problem::{Problem, reason};

pub use announce::{Announce, announce, digest_of, withdraw};
pub use dry_run::dry_run;
pub use evict::Evicted;
pub use limits::set_limits;
pub use owners::set_owner;
pub use ports::{Lease, lease_port};
pub use queue::Queue;
pub use quota::Quota;
pub(crate) use routes::represent_in;
pub use routes::{Expect, PutRoute, RoutePut, delete_route, etag, put_route, represent};
pub use tokens::{Withdrawn, create_token, renew_token, revoke_token, withdraw_all_of};
pub use zones::{ZoneChange, ZoneChanged, delete_zone, put_zone, zone_etag};

/// How often a change is tried while others come between.
const ATTEMPTS: u32 = 30;

/// Names beneath a suffix from which on a claim of it is judged by the view first.
const WIDE: usize = 1_000;

/// Who stands in the routers' files: those names are nobody's to claim.
pub trait FileNames: Send + Sync {
    /// Why a tenant may not claim a name, shared or not, if a file is the reason. For operators: it
    /// names the file, and perhaps another tenant.
    fn file_conflict(&self, host: &HostMatch, tenant: &str, shared: bool) -> Option<String>;

    /// Whether visitors of a name, or of some that a star may stand for, can be served at all.
    fn has_certificate(&self, host: &HostMatch) -> bool;

    /// Why the last attempt to obtain a certificate for a name failed, or what delays the next.
    fn certificate_error(&self, _host: &str) -> Option<String> {
        None
    }
}

/// What a decision comes to.
enum Decision<T> {
    /// Everything is as wanted.
    Nothing(T),
    /// These changes; conditions on what was read are added.
    Commit(Transaction, T),
}

/// Why a change was not made, or not for certain.
#[derive(Clone, Debug)]
enum Unmade {
    /// It may not be, or others were quicker each time. Nothing of it was made.
    Refused(Problem),
    /// As before, but for a part of it that was made already.
    Partly(Problem),
    /// The store failed, perhaps after it had made the change.
    Store(StoreError),
}

/// Reads `basis`, decides, commits; anew while somebody else writes into it meanwhile.
///
/// Nothing is judged by another store than the one that the view is of: where there are no zones,
/// registrars would be refused for good, and withdraw what stands in the right one when it is back.
async fn transact<T>(
    registry: &RouteRegistry,
    basis: impl Into<Basis>,
    mut decide: impl FnMut(&Listing) -> Result<Decision<T>, Problem>,
) -> Result<(Revision, T), Unmade> {
    let basis = basis.into();
    let conditions = basis.conditions();
    let Basis { records, keys } = basis;
    let (mut records, keys) = (records, Vec::from_iter(keys));
    records.insert(keys::about_store());
    let records = Vec::from_iter(records);
    for attempt in 0..ATTEMPTS {
        let mut listing = registry.store.read_partly(&records, &keys).await?;
        check_origin(registry, &mut listing)?;
        let (mut transaction, outcome) = match decide(&listing)? {
            Decision::Nothing(outcome) => return Ok((listing.revision, outcome)),
            Decision::Commit(transaction, outcome) => (transaction, outcome),
        };
        transaction.unchanged = conditions.clone();
        transaction.since = listing.revision;
        transaction.present.sort();
        transaction.present.dedup();
        transaction.check_size()?;
        if let Committed::Done(revision) = registry.store.commit(&transaction).await? {
            return Ok((revision, outcome));
        }
        // Others are quicker; whoever waits a random while does not meet the same ones again.
        let longest = Duration::from_millis(4 << attempt.min(6));
        tokio::time::sleep(longest.mul_f64(fraction())).await;
    }
    let problem = Problem::busy("too many concurrent changes to the same hosts");
    Err(Unmade::Refused(problem))
}

/// Takes what the store says of itself out of what was read of it.
fn check_origin(registry: &RouteRegistry, listing: &mut Listing) -> Result<(), Problem> {
    let own = keys::about_store();
    let own = listing.entries.extract_if(.., |it| own.contains(&it.key));
    let own: Vec<KeyValue> = own.collect();
    let value = |key| own.iter().find(|it| it.key == key).map(|it| &*it.value);
    if value(STORE_FORMAT).is_some_and(|format| !keys::knows_format(format)) {
        return Err(of_newer_version());
    }
    // The view may not show the serial yet, but this listing is as new as the transaction.
    if registry.has_missed_rotation(value(config::platform::secrets_serial::KEY)) {
        return Err(Problem::store_unreachable(
            crate::auth::TokenRefused::OutdatedSecrets.to_string(),
        ));
    }
    let found = value(STORE_ID).and_then(keys::parse_store_id);
    match registry.view().store_id() {
        Some(known) if found != Some(known) => Err(Problem::store_unreachable(
            "the store is not the one that this router's routes came from: an operator must \
             check this router",
        )),
        _ => Ok(()),
    }
}

/// What a newer version has written is not replaced by what this one understands of it. Whoever asks
/// goes on to the next router, which may be of that version.
fn of_newer_version() -> Problem {
    Problem::store_unreachable(
        "a newer version wrote this data, and changing it here would lose part of it: use a \
         router of that version",
    )
}

impl Unmade {
    /// Whether it is certain that nothing was made. If it is not, a lease that was granted for the
    /// change is left to end by itself: to revoke it might take away a route that was only put anew.
    fn is_certain(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}

impl From<Problem> for Unmade {
    fn from(problem: Problem) -> Self {
        Self::Refused(problem)
    }
}

impl From<TooLarge> for Unmade {
    fn from(error: TooLarge) -> Self {
        let TooLarge { count, what, limit } = error;
        Self::Refused(Problem::invalid(format!(
            "the change needs {count} {what} in one store transaction, and the limit is {limit}: \
             make a smaller change, or omit If-Match"
        )))
    }
}

impl From<StoreError> for Unmade {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<Unmade> for Problem {
    fn from(unmade: Unmade) -> Self {
        match unmade {
            Unmade::Refused(problem) | Unmade::Partly(problem) => problem,
            Unmade::Store(error) => error.into(),
        }
    }
}

impl From<TooManyWait> for Problem {
    fn from(error: TooManyWait) -> Self {
        Self::busy(error.to_string())
    }
}

impl From<StoreError> for Problem {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Unavailable(reason) => {
                tracing::debug!(reason, "the registry's store is unreachable");
                Self::store_unreachable("the registry cannot accept changes now")
            }
            // Whoever looks after etcd tells of it.
            StoreError::Full => Self::store_full(),
            StoreError::LeaseGone => Self::busy("the lease expired during the request"),
            StoreError::Compacted => Self::busy("too many concurrent changes"),
            StoreError::Failed(reason) => {
                tracing::error!(reason, "the registry's store failed");
                Self::internal()
            }
        }
    }
}

/// Judges a claim by what was read, and then by the files: whoever has no zone there does not learn
/// which names stand in one. The keys that it rests on come back.
fn judge(
    files: &dyn FileNames,
    claim: Claim<'_>,
    found: &[KeyValue],
    to_operator: bool,
) -> Result<Vec<String>, Problem> {
    let Claim { host, tenant, .. } = claim;
    let zones =
        claims::judge(claim, found).map_err(|refusal| refused(host, &refusal, to_operator))?;
    match files.file_conflict(host, tenant, claim.shared) {
        None => Ok(zones),
        Some(why) => Err(stands_in_a_file(host, &why, to_operator)),
    }
}

/// Refuses, without asking the store, a suffix with very many names beneath it that is refused for
/// certain or nearly so: the store would hand over all their keys. Where there are few, the view is
/// not trusted with a verdict: it is a moment behind.
fn refuse_wide(view: &View, claim: Claim<'_>, to_operator: bool) -> Result<(), Problem> {
    let HostMatch::Suffix(suffix) = claim.host else {
        return Ok(());
    };
    if claim.shared || view.within(suffix.as_str()).nth(WIDE).is_none() {
        return Ok(());
    }
    refuse_outside(view, claim.tenant, claim.host)?;
    match claims::taken_by_suffix(claim, view.within(suffix.as_str())) {
        None => Ok(()),
        Some(refusal) => Err(refused(claim.host, &refusal, to_operator)),
    }
}

/// Refuses a name that lies in none of a tenant's zones, as far as the view knows them.
pub(crate) fn refuse_outside(view: &View, tenant: &str, host: &HostMatch) -> Result<(), Problem> {
    let mut zones = view.zones_of(tenant);
    match zones.any(|(pattern, _)| claims::zone_covers(pattern, host)) {
        true => Ok(()),
        false => Err(refused(host, &Refusal::OutsideZones, false)),
    }
}

/// How a refused claim is told; other tenants are named to operators only.
fn refused(host: &HostMatch, refusal: &Refusal, to_operator: bool) -> Problem {
    let whom = |by: &str| {
        if to_operator {
            format!("tenant {by}")
        } else {
            "another tenant".to_owned()
        }
    };
    let problem = match refusal {
        Refusal::OutsideZones => Problem::forbidden(
            reason::OUTSIDE_ZONES,
            format!("{host} is outside the tenant's zones"),
        ),
        Refusal::AddressOutsideZones(endpoint) => Problem::forbidden(
            reason::ADDRESS_OUTSIDE_ZONES,
            format!(
                "{endpoint} is outside the address ranges of the zones for {host}; loopback and \
                 link-local addresses need their own ranges"
            ),
        ),
        Refusal::Held { by } => Problem::conflict(
            reason::HELD_BY_ANOTHER_TENANT,
            format!("{host} is owned by {}", whom(by)),
        ),
        Refusal::Within { suffix, by } => Problem::conflict(
            reason::WITHIN_ANOTHER_TENANTS_SUFFIX,
            if to_operator {
                format!("{host} falls under {suffix}, owned by {}", whom(by))
            } else {
                format!("{host} falls under a wildcard that another tenant owns")
            },
        ),
        Refusal::Above { name, by } => Problem::conflict(
            reason::HELD_BY_ANOTHER_TENANT,
            if to_operator {
                format!("{host} covers {name}, owned by {}", whom(by))
            } else {
                format!("{host} covers hosts that another tenant owns")
            },
        ),
    };
    problem.about(host)
}

fn stands_in_a_file(host: &HostMatch, why: &str, to_operator: bool) -> Problem {
    let detail = if to_operator {
        format!("{host}: {why}")
    } else {
        format!(
            "{host} is defined in a route file, or falls under another tenant's wildcard in a \
             route file"
        )
    };
    Problem::conflict(reason::STANDS_IN_A_FILE, detail).about(host)
}
