//! A job's access to its cluster's record, and the context that it gives to the driver.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use config::broker::Release;

use super::{Backend, Desired, attempt, cancelled};
use crate::decisions::control_plane::Recovery;
use crate::decisions::disks::Growth;
use crate::decisions::gate::{self, Asset, Refusal};
use crate::decisions::health;
use crate::decisions::schedule::Lane;
use crate::driver::{self, BackupRepair, Context, NodeFacts, Report};
use crate::hosts::provider::Resize;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, OperationKind, Shape, Slot, SlotState, Stage};
use crate::model::situation::Situation;
use crate::storage::view::Job;

pub(super) struct Session<'a> {
    pub(super) backend: &'a dyn Backend,
    pub(super) job: &'a Job,
    /// The shape when the job began. An update that arrives meanwhile waits for the next job.
    pub(super) shape: Shape,
    /// As of the last write.
    cluster: Mutex<Cluster>,
}

/// One call of the driver.
pub(super) struct Call<'a> {
    pub(super) session: &'a Session<'a>,
    /// The release that it installs; `None` if it installs nothing.
    pub(super) installs: Option<&'a Release>,
    pub(super) may_disrupt: bool,
    /// The restore of the control plane that its approval begins.
    pub(super) recovery: Option<&'a Recovery>,
    /// Starts every progress report.
    pub(super) title: &'a str,
}

impl<'a> Session<'a> {
    pub(super) fn new(backend: &'a dyn Backend, job: &'a Job, cluster: Cluster) -> Self {
        Self {
            backend,
            job,
            shape: cluster.shape.clone(),
            cluster: Mutex::new(cluster),
        }
    }

    pub(super) fn cluster(&self) -> Cluster {
        self.cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn at(&self) -> Situation<'a> {
        self.backend.situation()
    }

    /// The cluster in the job's shape, with its own release and settings.
    pub(super) fn desired<'c>(&'c self, cluster: &'c Cluster) -> Desired<'c> {
        Desired {
            cluster,
            shape: &self.shape,
            release: &cluster.release,
            shared: self.at().policy.shared(cluster),
        }
    }

    /// The cluster as its backups see it: with the nodes that are leaving, and without hosts that may be released unused.
    pub(super) fn with_working_nodes(&self, cluster: &Cluster) -> Cluster {
        let is_known = |slot: &&Slot| {
            let mut machines = self.job.machines.iter();
            self.job.task.lane() != Lane::Backups || machines.any(|it| it == slot.machine())
        };
        let active = |it: &Slot| Slot {
            state: SlotState::Active,
            ..it.clone()
        };
        Cluster {
            slots: cluster
                .working_nodes()
                .filter(is_known)
                .map(active)
                .collect(),
            ..cluster.clone()
        }
    }

    /// Checks the cluster's health, and records the result. A check that cannot be made is a problem.
    pub(super) fn check(&self) -> Result<Report, Failure> {
        let check = || {
            self.backend.check(
                &self.desired(&self.cluster()),
                &self.call("Checking health"),
            )
        };
        let report = match attempt(self.job, check) {
            Ok(report) => report,
            Err(failure) if failure.kind == FailureKind::Cancelled => return Err(failure),
            Err(failure) => Report {
                problems: vec![format!("not checked: {failure}")],
                ..Report::default()
            },
        };
        let at = self.at();
        self.update(|it| health::record(it, &report, &at))?;
        Ok(report)
    }

    /// A call that changes no host's software.
    pub(super) fn call(&'a self, title: &'a str) -> Call<'a> {
        Call {
            session: self,
            installs: None,
            may_disrupt: false,
            recovery: None,
            title,
        }
    }

    /// Changes the record. `change` may run more than once. Fails if a delete or a restore has replaced the job's operation.
    pub(super) fn update(&self, change: impl Fn(&mut Cluster)) -> Result<Cluster, Failure> {
        self.try_update(|cluster| {
            change(cluster);
            Ok(())
        })
    }

    /// As [`Session::update`]. Nothing is written if `change` fails.
    pub(super) fn try_update(
        &self,
        change: impl Fn(&mut Cluster) -> Result<(), Failure>,
    ) -> Result<Cluster, Failure> {
        // Held throughout, so that the job's threads do not conflict with each other.
        let mut kept = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        *kept = self
            .backend
            .update(&|it| match it.operation.id == self.job.operation
                || it.operation.kind == OperationKind::Update
            {
                true => change(it),
                false => Err(cancelled()),
            })?;
        Ok(kept.clone())
    }

    /// Announces the next stage, unless the job is cancelled.
    pub(super) fn progress(&self, text: &str) -> Result<Cluster, Failure> {
        if self.job.is_cancelled() {
            return Err(cancelled());
        }
        self.update(|it| match self.job.task.lane() {
            Lane::Backups => it.volumes.progress = Some(text.to_owned()),
            _ => it.progress = Some(text.to_owned()),
        })
    }
}

impl Context for Call<'_> {
    fn progress(&self, text: &str) {
        // The driver learns of a cancellation from the flag.
        let _ = self.session.progress(&format!("{}: {text}", self.title));
    }

    fn approve(&self, is_destructive: bool) -> bool {
        let Some(release) = self
            .installs
            .filter(|_| self.may_disrupt || !is_destructive)
        else {
            return false;
        };
        // Kubernetes cannot be downgraded, so every later attempt must use this release.
        let recorded = self.session.update(|it| {
            if let Some(recovery) = self.recovery {
                recovery.begin(it);
            }
            (it.is_installed, it.is_settled) = (true, false);
            it.has_broker_login = it.wants_broker_login(release);
            it.release = release.clone();
            let installed: Vec<String> = driver::in_file(it, &self.session.shape)
                .map(|it| it.name.clone())
                .collect();
            for slot in it
                .slots
                .iter_mut()
                .filter(|it| installed.contains(&it.name))
            {
                (slot.stage, slot.unfit) = (slot.stage.max(Stage::Joining), None);
            }
        });
        recorded.is_ok()
    }

    fn confirm_removal(&self, node: &str, facts: &NodeFacts) -> Result<(), Failure> {
        let (at, job) = (self.session.at(), self.session.job);
        let claims = facts.claims.as_deref().unwrap_or_default();
        let cluster = self.session.try_update(|cluster| {
            if job.is_cancelled() || job.is_superseded(cluster, &at) {
                return Err(cancelled());
            }
            let slot = cluster
                .slot(node)
                .filter(|it| it.is_departing())
                .ok_or(Refusal::Needed);
            slot.and_then(|it| gate::decide(cluster, Asset::Node(it, facts), &at))
                .map_err(|it| it.of(node))?;
            health::record_removal(cluster, node, facts, at.now);
            Ok(())
        })?;
        if !claims.is_empty() {
            tracing::warn!(
                cluster = cluster.name,
                node,
                claims = claims.len(),
                "deleting volumes whose loss was accepted"
            );
        }
        Ok(())
    }

    fn resize(&self, node: &str) -> Result<(), Failure> {
        let cluster = self.session.cluster();
        let slot = cluster.slot(node);
        let found = slot.and_then(|it| Some((it.role, it.host.as_ref()?)));
        let (role, host) = found.ok_or_else(|| {
            Failure::new(
                FailureKind::Invalid,
                format!("{node} has no host to resize"),
            )
        })?;
        self.session.backend.resize(&Resize {
            cluster: cluster.name.clone(),
            key: cluster.key_of(node),
            id: host.id.clone(),
            size: self.session.shape.size_of(role),
        })
    }

    fn enlarge_disk(&self, node: &str, bytes: u64) -> Result<(), Failure> {
        super::disks::enlarge(self.session, node, &[bytes], Growth::Copy)
    }

    fn backup_repair(&self) -> Option<BackupRepair> {
        let session = self.session;
        session.backend.backup_repair(&session.cluster().name)
    }

    fn cancelled(&self) -> &Arc<AtomicBool> {
        &self.session.job.cancelled
    }
}
