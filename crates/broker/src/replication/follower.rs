//! Copies the leader's backups.

use std::collections::BTreeSet;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::connection::{Peer, Remote};
use super::roster::{Member, Replica, Roster, member_key, replica_key};
use crate::shared::Broker;
use crate::state::replica;
use crate::storage::{backups, mirror};

/// How often all directories are compared. That finds what no backup announces: deletions, and the work of `fleet run`.
const PASS_EVERY: Duration = Duration::from_mins(10);

pub(super) struct Follower {
    broker: Arc<Broker>,
    id: String,
    state: Mutex<State>,
    copied: Condvar,
}

#[derive(Default)]
struct State {
    /// Whether a new backup is copied before the leader gets its response. It is set before the store says so.
    is_in_sync: bool,
    /// The clusters that this pass has yet to copy.
    pending: BTreeSet<String>,
    /// Those that a thread is copying.
    busy: BTreeSet<String>,
    last_pass: Option<Instant>,
}

impl Follower {
    pub(super) fn new(broker: Arc<Broker>, id: String) -> Self {
        Self {
            broker,
            id,
            state: Mutex::default(),
            copied: Condvar::new(),
        }
    }

    /// Compares all directories, if that is due.
    pub(super) fn step(&self) -> Result<()> {
        let broker = &*self.broker;
        if broker.view.is_leader() || !broker.view.is_connected() {
            return Ok(());
        }
        // The commit fails if the leader has since found this broker absent, or could not tell it of a backup.
        let mut transaction = broker.transaction();
        let member = broker.runtime.block_on(async {
            transaction.entry(&replica_key(&self.id)).await?;
            transaction.get::<Member>(&member_key(&self.id)).await
        })?;
        let roster = self.roster()?;
        let (Some(own), Some(leader)) = (member, self.other_leader(&roster)) else {
            return Ok(());
        };
        let is_in_sync = roster.is_in_sync(&self.id);
        {
            let mut state = self.lock();
            state.is_in_sync = is_in_sync;
            if is_in_sync && state.last_pass.is_some_and(|it| it.elapsed() < PASS_EVERY) {
                return Ok(());
            }
        }
        self.pass(leader)
            .with_context(|| format!("cannot copy the backups from {}", leader.name))?;
        if !is_in_sync {
            let replica = Replica {
                name: own.name,
                in_sync: true,
            };
            transaction.put(replica_key(&self.id), &replica, None);
            broker.runtime.block_on(transaction.commit())?;
        }
        Ok(())
    }

    /// Follows a new backup of a cluster: at once if this broker counts as in sync, and otherwise in the running pass.
    pub(super) fn follow(&self, cluster: &str, waits: bool) -> Result<()> {
        {
            let mut state = self.lock();
            if !waits && !state.is_in_sync {
                state.pending.insert(cluster.to_owned());
                return Ok(());
            }
        }
        let roster = self.roster()?;
        let leader = self
            .other_leader(&roster)
            .context("no other broker leads")?;
        self.copy(&mut Peer::connect(leader)?, cluster)?;
        Ok(mirror::sync(&self.broker.config.backups.directory)?)
    }

    fn pass(&self, leader: &Member) -> Result<()> {
        let (broker, directory) = (&*self.broker, &self.broker.config.backups.directory);
        let marker = broker
            .runtime
            .block_on(replica::current_marker(&broker.store))?;
        let (own, mut peer) = (backups::clusters(directory)?, Peer::connect(leader)?);
        let clusters = peer.clusters()?;
        self.lock().pending.extend(clusters.iter().cloned());
        let mut failure = None;
        while let Some(cluster) = self.next(failure.is_none()) {
            if let Err(error) = self.copy(&mut peer, &cluster) {
                // One cluster must not keep the others from being copied.
                failure = Some(error.context(cluster));
                peer = Peer::connect(leader)?;
            }
        }
        failure.map_or(Ok(()), Err)?;
        // A directory that the leader has lost still has a record.
        let recorded = broker
            .view
            .with_clusters(|all| BTreeSet::from_iter(all.map(|it| it.name.clone())));
        for purged in own
            .difference(&clusters)
            .filter(|it| !recorded.contains(*it))
        {
            backups::remove_directory(&directory.join(purged))?;
        }
        mirror::sync(directory)?;
        replica::mark(directory, marker.as_ref())?;
        self.lock().last_pass = Some(Instant::now());
        Ok(())
    }

    /// The next cluster of a pass. With none left, a pass without failures has made this broker current.
    fn next(&self, is_complete: bool) -> Option<String> {
        let mut state = self.lock();
        let next = state.pending.pop_first();
        state.is_in_sync |= next.is_none() && is_complete;
        next
    }

    fn copy(&self, peer: &mut Peer, cluster: &str) -> Result<()> {
        ensure!(
            backups::is_cluster(cluster),
            "it is not the name of a cluster"
        );
        let waited = self
            .copied
            .wait_while(self.lock(), |it| it.busy.contains(cluster));
        waited
            .unwrap_or_else(PoisonError::into_inner)
            .busy
            .insert(cluster.to_owned());
        let directory = &self.broker.config.backups.directory;
        let staging = directory.join(mirror::INCOMING).join(cluster);
        let result = mirror::copy(
            &mut Remote(peer, cluster),
            &directory.join(cluster),
            &staging,
        );
        self.lock().busy.remove(cluster);
        self.copied.notify_all();
        Ok(result?)
    }

    fn roster(&self) -> Result<Roster> {
        let mut transaction = self.broker.transaction();
        Ok(self
            .broker
            .runtime
            .block_on(Roster::read(&mut transaction))?)
    }

    fn other_leader<'a>(&self, roster: &'a Roster) -> Option<&'a Member> {
        roster.leading_member().filter(|it| it.id != self.id)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
