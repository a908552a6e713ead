//! What registrars announce, renew and withdraw.
//!
//! An announcement is everything that one instance offers. The same again renews its lease and
//! writes nothing; another one replaces it. Its keys hang on the lease, so that an instance that
//! falls silent is gone when its time is up, whoever else is down then.

use std::sync::Arc;
use std::time::Instant;

use aws_lc_rs::digest::{SHA256, digest};
use config::route::HostMatch;
use futures_util::future::join_all;
use registry_client::hex::to_hex;
use registry_client::types::{Announced, Announcement};

use super::group::{Made, announce_all};
use super::part::Whose;
use super::queue::{Queue, Queued};
use super::quota::Quota;
use super::renew::{Changing, Renewed, renew};
use super::{Decision, FileNames, transact};
use crate::keys;
use crate::problem::Problem;
use crate::record::{Instance, RouteSource};
use crate::shared::RouteRegistry;
use crate::store::{Listing, Range, Revision, Transaction};
use crate::tenant_locks::TenantLock;

/// An announcement whose texts were read.
#[derive(Debug)]
pub struct Announce {
    /// Whose it is.
    pub tenant: String,
    /// Who announces.
    pub instance: String,
    /// Seconds that it holds.
    pub ttl: u32,
    /// What was sent, by [`digest_of`].
    pub digest: String,
    /// Rules with what this instance adds to them; none twice.
    pub routes: Vec<(HostMatch, RouteSource)>,
    /// The credential, for whoever looks at it later.
    pub credential: Arc<str>,
    /// What the tenant may have.
    pub quota: Quota,
}

/// Renews an announcement, or puts it in place of the instance's last one.
///
/// # Errors
/// If one of its names or endpoints is refused, and then nothing of it holds but what held before.
pub async fn announce(
    registry: &RouteRegistry,
    files: &dyn FileNames,
    queue: &Queue,
    request: Announce,
) -> Result<Announced, Problem> {
    let tenant = request.tenant.clone();
    let followed = registry.view().revision();
    // A renewal waits for nobody, unless a change of this very instance is under way.
    if !registry
        .own_changes
        .is_ahead(&tenant, &request.instance, followed, Instant::now())
        && let Renewed::All(announced) = renew(registry, &request).await?
    {
        return Ok(announced);
    }
    let mut place = queue.join(request);
    let turn = tokio::select! {
        biased;
        answer = place.answer() => return answer,
        turn = registry.locks.take(&tenant) => turn,
    };
    match turn {
        Ok(turn) => make_all(registry, files, queue.take(&tenant), turn).await,
        Err(error) if place.leave() => return Err(error.into()),
        // Somebody else is making it.
        Err(_) => {}
    }
    place.answer().await
}

/// Makes what has waited for this turn, and answers.
async fn make_all(
    registry: &RouteRegistry,
    files: &dyn FileNames,
    queued: Vec<Queued>,
    turn: TenantLock,
) {
    let (requests, answers): (Vec<_>, Vec<_>) =
        queued.into_iter().map(|it| (it.request, it.answer)).unzip();
    let Made { outcomes, idle } = announce_all(registry, files, &requests).await;
    drop(turn);
    for (answer, outcome) in answers.into_iter().zip(outcomes) {
        // Whoever has gone needs none.
        let _ = answer.send(outcome);
    }
    // Best effort: such a lease ends by itself.
    join_all(idle.into_iter().map(|lease| registry.store.revoke(lease))).await;
}

/// Withdraws everything that an instance announced; also fine if there is nothing.
///
/// # Errors
/// If the store does not take it.
pub async fn withdraw(
    registry: &RouteRegistry,
    tenant: &str,
    instance: &str,
) -> Result<Revision, Problem> {
    let (revision, _) = withdraw_if(registry, tenant, instance, |_| true).await?;
    Ok(revision)
}

/// The same, if what it announced is still as wanted; a record that cannot be read is. Tells whether
/// there was such a thing.
///
/// # Errors
/// As [`withdraw`].
pub(super) async fn withdraw_if(
    registry: &RouteRegistry,
    tenant: &str,
    instance: &str,
    wanted: impl Fn(&Instance) -> bool,
) -> Result<(Revision, bool), Problem> {
    let key = keys::instance(tenant, instance);
    let ranges = [Range::key(&key)];
    let _turn = registry.locks.take(tenant).await?;
    let changing = Changing::begin(registry, tenant, instance);
    let mut lease = None;
    let withdrawn = transact(registry, &ranges, |listing| {
        let Some(entry) = listing.entries.first() else {
            return Ok(Decision::Nothing(false));
        };
        let known = announced(listing, &key);
        if !known.as_ref().is_none_or(&wanted) {
            return Ok(Decision::Nothing(false));
        }
        lease = entry.lease;
        let hosts = known.map_or(Vec::new(), |it| it.hosts);
        let hosts = hosts.iter().filter_map(|host| HostMatch::parse(host).ok());
        let routes = hosts.map(|host| keys::route(&host, tenant, instance));
        let deletes = routes.chain([key.clone()]).collect();
        let transaction = Transaction {
            deletes,
            ..Transaction::default()
        };
        Ok(Decision::Commit(transaction, true))
    })
    .await;
    let (withdrawn, found) = match withdrawn {
        Ok((revision, found)) => (Ok(revision), found),
        Err(unmade) => (Err(unmade), false),
    };
    changing.end(&withdrawn);
    let revision = withdrawn?;
    if let Some(lease) = lease {
        // The keys are gone; the lease would end by itself.
        let _ = registry.store.revoke(lease).await;
    }
    Ok((revision, found))
}

/// An instance's record, among what was read.
pub(super) fn announced(listing: &Listing, key: &str) -> Option<Instance> {
    let entry = listing.entries.iter().find(|it| it.key == key)?;
    serde_json::from_slice(&entry.value).ok()
}

impl Announce {
    pub(super) fn whose(&self) -> Whose<'_> {
        Whose {
            tenant: &self.tenant,
            instance: &self.instance,
        }
    }

    pub(super) fn record(&self) -> Instance {
        Instance {
            digest: self.digest.clone(),
            ttl: self.ttl,
            hosts: self.routes.iter().map(|it| it.0.to_string()).collect(),
            credential: self.credential.to_string(),
        }
    }
}

/// The digest of an announcement: the same for the same at every router.
#[must_use]
pub fn digest_of(announcement: &Announcement) -> String {
    let text = serde_json::to_vec(announcement).expect("an announcement is JSON");
    to_hex(digest(&SHA256, &text).as_ref())
}
