//! A job's access to its cluster's record, and the context that it gives to the driver.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use config::broker::Release;

use super::cancelled;
use super::claim::Claim;
use crate::database::{DatabaseError, Transaction};
use crate::driver::{self, Context, Target};
use crate::failure::{Failure, FailureKind};
use crate::provider::{Provider, Resize};
use crate::record::{Cluster, OperationKind, Shape};
use crate::shared::Broker;

pub(super) struct Session<'a> {
    pub(super) broker: &'a Broker,
    pub(super) claim: &'a Claim<'a>,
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
    /// Starts every progress report.
    pub(super) title: &'a str,
}

impl<'a> Session<'a> {
    pub(super) fn new(claim: &'a Claim<'a>, cluster: Cluster) -> Self {
        Self {
            broker: claim.broker,
            claim,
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

    pub(super) fn provider(&self) -> Provider<'_> {
        Provider(&self.broker.config.provider)
    }

    pub(super) fn target(&self, release: &Release) -> Target {
        let broker = self.broker;
        driver::target(
            &self.cluster(),
            &self.shape,
            release,
            &broker.plans.cluster,
            &broker.config,
        )
    }

    /// A call that changes no host's software.
    pub(super) fn call(&'a self, title: &'a str) -> Call<'a> {
        Call {
            session: self,
            installs: None,
            may_disrupt: false,
            title,
        }
    }

    /// Changes the record. `change` may run more than once. Fails if a delete or a restore has replaced the job's operation.
    pub(super) fn update(&self, change: impl Fn(&mut Cluster)) -> Result<Cluster, Failure> {
        self.update_with(async |_, cluster| {
            change(cluster);
            Ok(())
        })
    }

    /// As [`Session::update`], with further changes in the same transaction.
    pub(super) fn update_with(
        &self,
        change: impl AsyncFn(&mut Transaction<'_>, &mut Cluster) -> Result<(), DatabaseError>,
    ) -> Result<Cluster, Failure> {
        // Held throughout, so that the job's threads do not conflict with each other.
        let mut kept = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        let job = self.claim.job;
        *kept = self.claim.write(async |transaction| {
            let is_ours = |it: &Cluster| {
                it.operation.id == job.operation || it.operation.kind == OperationKind::Update
            };
            let Some(before) = transaction.get(&job.key).await?.filter(is_ours) else {
                return Ok(None);
            };
            let mut cluster = before.clone();
            change(transaction, &mut cluster).await?;
            if cluster != before {
                transaction.put_cluster(Some(&before), &cluster);
            }
            Ok(Some(cluster))
        })?;
        Ok(kept.clone())
    }

    /// Announces the next stage, unless the job is cancelled.
    pub(super) fn progress(&self, text: &str) -> Result<Cluster, Failure> {
        if self.claim.job.is_cancelled() {
            return Err(cancelled());
        }
        self.update(|it| it.progress = Some(text.to_owned()))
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
            (it.is_installed, it.is_settled) = (true, false);
            it.release = release.clone();
        });
        recorded.is_ok()
    }

    fn resize(&self, node: &str) -> Result<(), Failure> {
        let cluster = self.session.cluster();
        let slot = cluster.slots.iter().find(|it| it.name == node);
        let found = slot.and_then(|it| Some((it.role, it.host.as_ref()?)));
        let (role, host) = found.ok_or_else(|| {
            Failure::new(
                FailureKind::Invalid,
                format!("{node} has no host to resize"),
            )
        })?;
        self.session.provider().resize(&Resize {
            cluster: cluster.name.clone(),
            key: cluster.key_of(node),
            id: host.id.clone(),
            size: self.session.shape.size_of(role),
        })
    }

    fn cancelled(&self) -> &Arc<AtomicBool> {
        &self.session.claim.job.cancelled
    }
}
