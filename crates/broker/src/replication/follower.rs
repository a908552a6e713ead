//! Copies the leader's backups.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use deletion::{Expiry, Reason};

use super::environment::Environment;
use super::leader_client::{LeaderClient, LeaderTerm};
use super::roster::{Member, Replica, Roster, is_current_term, member_key, replica_key};
use super::{copy, listed_copy};
use crate::state::replica;
use crate::storage::database::keys;
use crate::storage::{backups, mirror, replicas};

/// How often all directories are compared. That finds what no backup announces: deletions, and the work of `fleet run`.
const PASS_EVERY: Duration = Duration::from_mins(10);

pub(crate) struct Follower {
    id: String,
    state: Mutex<CopyProgress>,
}

#[derive(Default)]
struct CopyProgress {
    /// Whether a new backup is copied before the leader gets its response. It is set before the store says so.
    is_in_sync: bool,
    /// Whether a commit that marks this copy as in sync got no response. The store may still apply it at any time.
    is_commit_in_doubt: bool,
    /// The clusters that this pass has yet to copy.
    pending: BTreeSet<String>,
    last_pass: Option<Instant>,
}

impl Follower {
    pub(crate) fn new(id: String) -> Self {
        Self {
            id,
            state: Mutex::default(),
        }
    }

    /// Compares all directories, if that is due.
    pub(crate) async fn step(&self, broker: &impl Environment) -> Result<()> {
        if broker.view().is_leader() || !broker.view().is_connected() {
            return Ok(());
        }
        // The commit fails if the leader has since found this broker absent, or could not tell it of a backup.
        let mut transaction = broker.transaction();
        transaction.entry(&replica_key(&self.id)).await?;
        let member = transaction.get::<Member>(&member_key(&self.id)).await?;
        let roster = Roster::read(&mut broker.transaction()).await?;
        let (Some(own), Some(leader)) = (member, self.other_leader(&roster)) else {
            return Ok(());
        };
        // The commit also fails after this term. Otherwise a promotion, which deletes this broker's record, could make it look unchanged.
        if !is_current_term(&mut transaction, leader.lease).await? {
            return Ok(());
        }
        let is_in_sync = roster.is_in_sync(&self.id);
        {
            let mut state = self.lock();
            state.is_commit_in_doubt &= !is_in_sync;
            state.is_in_sync = is_in_sync || state.is_commit_in_doubt;
            if is_in_sync
                && state
                    .last_pass
                    .is_some_and(|finished| broker.now() - finished < PASS_EVERY)
            {
                return Ok(());
            }
        }
        self.pass(broker, leader)
            .await
            .with_context(|| format!("cannot copy the backups from {}", leader.member.name))?;
        if !is_in_sync {
            let replica = Replica {
                name: own.name,
                in_sync: true,
            };
            transaction.put(replica_key(&self.id), &replica, None);
            let committed = transaction.commit().await;
            self.lock().is_commit_in_doubt = committed.is_err();
            committed?;
        }
        Ok(())
    }

    /// Follows a new backup of a cluster: at once if this broker counts as in sync, and otherwise in the running pass.
    pub(crate) async fn follow(
        &self,
        broker: &impl Environment,
        cluster: &str,
        waits: bool,
    ) -> Result<()> {
        {
            let mut state = self.lock();
            if !waits && !state.is_in_sync {
                state.pending.insert(cluster.to_owned());
                return Ok(());
            }
        }
        self.repair(broker, cluster, &BTreeSet::new()).await
    }

    /// Copies one cluster's directory now. The suspects are read, and replaced if they are damaged.
    pub(super) async fn repair(
        &self,
        broker: &impl Environment,
        cluster: &str,
        suspects: &BTreeSet<PathBuf>,
    ) -> Result<()> {
        let roster = Roster::read(&mut broker.transaction()).await?;
        let leader = self
            .other_leader(&roster)
            .context("no other broker leads")?;
        copy_cluster(broker, &mut leader.connect(broker)?, cluster, suspects).await?;
        Ok(mirror::sync(broker.directory())?)
    }

    async fn pass(&self, broker: &impl Environment, leader: LeaderTerm<'_>) -> Result<()> {
        let directory = broker.directory();
        let marker = replica::current_marker(broker.store()).await?;
        let own = replicas::clusters(directory)?;
        let mut client = leader.connect(broker)?;
        let clusters = client.clusters().await?;
        self.lock().pending.extend(clusters.iter().cloned());
        if client.has_manifests {
            // The leader may have lost these, and then fetches them.
            self.lock().pending.extend(own.iter().cloned());
        }
        let mut failure = None;
        while let Some(cluster) = self.next(failure.is_none()) {
            if let Err(error) = copy_cluster(broker, &mut client, &cluster, &BTreeSet::new()).await
            {
                // One cluster must not keep the others from being copied.
                failure = Some(error.context(cluster));
                client.confirm_term().await?;
                client = leader.connect(broker)?;
            }
        }
        failure.map_or(Ok(()), Err)?;
        for cluster in own.difference(&clusters) {
            // A cluster that still has a record was not purged: the leader has lost its directory, or has created it since the
            // listing. The store decides, because the view may lag and omits records that it cannot read.
            let record = broker.transaction().entry(&keys::cluster(cluster)).await?;
            if record.is_none() {
                let lock = broker.replicas().lock(directory, cluster).await;
                lock.purge(Reason::Expired(Expiry::Retention))?;
            }
        }
        mirror::sync(directory)?;
        replica::mark(directory, marker.as_ref())?;
        self.lock().last_pass = Some(broker.now());
        Ok(())
    }

    /// The next cluster of a pass. With none left, a pass without failures has made this broker current.
    fn next(&self, is_complete: bool) -> Option<String> {
        let mut state = self.lock();
        let next = state.pending.pop_first();
        state.is_in_sync |= next.is_none() && is_complete;
        next
    }

    fn other_leader<'a>(&self, roster: &'a Roster) -> Option<LeaderTerm<'a>> {
        Some(LeaderTerm {
            member: roster
                .leading_member()
                .filter(|leader| leader.id != self.id)?,
            lease: roster.term()?,
        })
    }

    fn lock(&self) -> MutexGuard<'_, CopyProgress> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn copy_cluster<E: Environment>(
    broker: &E,
    client: &mut LeaderClient<'_, E>,
    cluster: &str,
    suspects: &BTreeSet<PathBuf>,
) -> Result<()> {
    ensure!(
        backups::is_cluster(cluster),
        "it is not the name of a cluster"
    );
    let lock = broker.replicas().lock(broker.directory(), cluster).await;
    ensure!(
        !broker.view().is_leader(),
        "this broker has become the leader"
    );
    match client.has_manifests {
        true => copy::copy(broker, client, &lock, cluster, suspects).await,
        false => listed_copy::copy(broker, client, &lock, cluster).await,
    }
}
