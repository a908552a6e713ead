//! The real [`Backend`]: the store, the provider's command, the driver and the backup directory.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use config::broker::Window;
use config::cluster::Ssh;
use deletion::{Asset, Deletion};

use super::claim::Claim;
use super::{Backend, Desired};
use crate::decisions::gate::Permit;
use crate::decisions::volumes;
use crate::driver::{
    self, BackupRepair, BackupReport, BackupRules, Context, DiskWork, Report, SupersededBackup,
    Target, VolumeChange,
};
use crate::hosts::first_boot::LOGIN_USER;
use crate::hosts::provider::{
    Acquire, Attach, Destroy, Device, Host, Listed, ListedDisk, Offer, Provider, Release,
    ReleaseDisk, Resize, SilentHosts, Start,
};
use crate::model::clock;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Binding, Cluster, Phase, Rollout, Subject, TokenKeys, VolumeRequest};
use crate::model::situation::Situation;
use crate::replication;
use crate::state::adoption;
use crate::storage::database::keys;
use crate::storage::manifest::Depth;
use crate::storage::{backups, sealed_order};
use crate::transactions::bindings;

/// How many of a cluster's hosts are acquired, awaited or released at a time. Each call is a process, and a request to a cloud.
const MAX_PARALLEL_CALLS: usize = 16;

impl Backend for Claim<'_> {
    fn situation(&self) -> Situation<'_> {
        self.broker.view.situation()
    }

    fn sleep(&self, duration: Duration) {
        thread::sleep(duration);
    }

    fn each(
        &self,
        count: usize,
        call: &(dyn Fn(usize) -> Result<(), Failure> + Sync),
    ) -> Result<(), Failure> {
        in_parallel(count, call).into_iter().collect()
    }

    fn backup_rules(&self, cluster: &Cluster) -> BackupRules {
        let at = self.situation();
        self.broker
            .view
            .with_clusters(|all| volumes::rules(cluster, all, &at))
    }

    fn backup_repair(&self, cluster: &str) -> Option<BackupRepair> {
        replication::backup_repair(self.broker, cluster)
    }

    fn fleet(&self) -> Vec<Arc<Cluster>> {
        self.broker
            .view
            .snapshot()
            .clusters
            .into_iter()
            .map(|it| it.0)
            .collect()
    }

    fn rollout(&self, subject: Subject) -> Result<Option<Rollout>, Failure> {
        self.read(keys::rollout(subject))
    }

    fn update(
        &self,
        change: &dyn Fn(&mut Cluster) -> Result<(), Failure>,
    ) -> Result<Cluster, Failure> {
        self.write(async |transaction| {
            let Some(before) = transaction.get::<Cluster>(&self.job.key).await? else {
                return Ok(None);
            };
            let mut cluster = before.clone();
            if let Err(failure) = change(&mut cluster) {
                return Ok(Some(Err(failure)));
            }
            if cluster.phase == Phase::Deleted && before.phase != Phase::Deleted {
                for binding in transaction
                    .all::<Binding>(&keys::binding(&cluster.name, ""))
                    .await?
                {
                    transaction.delete(keys::binding(&cluster.name, &binding.id));
                }
            }
            if cluster != before {
                transaction.put_cluster(Some(&before), &cluster);
            }
            Ok(Some(Ok(cluster)))
        })?
    }

    fn acquire(&self, request: &Acquire) -> Result<Host, Failure> {
        let ssh = Ssh {
            user: Some(LOGIN_USER.to_owned()),
            ..Ssh::default()
        };
        let first_boot = self.broker.driver.first_boot();
        let cloud_config = first_boot.map_or(Ok(None), |first_boot| first_boot.cloud_config(&ssh));
        self.provider().acquire(&Acquire {
            cloud_config: cloud_config.map_err(|reason| Failure::new(FailureKind::Step, reason))?,
            ..request.clone()
        })
    }

    fn await_first_boot(&self, hosts: &[(&str, &Host)]) -> Result<(), Failure> {
        let Some(first_boot) = self.broker.driver.first_boot() else {
            return Ok(());
        };
        let deadline = Instant::now() + self.broker.config.provider.timeout;
        let results = in_parallel(hosts.len(), &|index| {
            first_boot.wait(hosts[index].1, deadline, &self.job.cancelled)
        });
        if self.job.is_cancelled() {
            return Err(super::cancelled());
        }
        let failures = hosts.iter().zip(results);
        let failures =
            Vec::from_iter(failures.filter_map(|((node, _), result)| Some((*node, result.err()?))));
        let Some((node, reason)) = failures.first() else {
            return Ok(());
        };
        // Such a host is unfit, and is exchanged for another.
        let failure = Failure::new(FailureKind::Invalid, format!("{node}: {reason}"));
        Err(failure.on(failures.iter().map(|(node, _)| (*node).to_owned())))
    }

    fn offer(&self, cluster: &Cluster) -> Result<Offer, Failure> {
        let mut offer = self.provider().offer(&cluster.name)?;
        let features = self.broker.features(&cluster.release);
        offer.has_disks &= features.is_some_and(|it| it.uses_data_disks);
        Ok(offer)
    }

    fn list(&self, cluster: &str) -> Result<(Vec<Listed>, Vec<ListedDisk>), Failure> {
        self.provider().list_with_disks(cluster)
    }

    fn start_stopped(&self, request: &Start) -> Result<SilentHosts, Failure> {
        self.provider().start_stopped(request)
    }

    fn resize(&self, request: &Resize) -> Result<(), Failure> {
        self.provider().resize(request)
    }

    fn release(&self, request: &Release, _: &Permit) -> Result<(), Failure> {
        self.provider().release(request)
    }

    fn attach(&self, request: &Attach) -> Result<Device, Failure> {
        self.provider().attach(request)
    }

    fn destroy_machine(&self, request: &Destroy, _: &Permit) -> Result<(), Failure> {
        self.provider().destroy(request)
    }

    fn release_disk(&self, request: &ReleaseDisk, _: &Permit) -> Result<(), Failure> {
        self.provider().release_disk(request)
    }

    fn data_disk(
        &self,
        desired: &Desired<'_>,
        work: &DiskWork,
        context: &dyn Context,
    ) -> Result<u64, Failure> {
        self.broker
            .driver
            .data_disk(&self.target(desired), work, context)
    }

    fn apply(&self, desired: &Desired<'_>, context: &dyn Context) -> Result<(), Failure> {
        let order = adoption::order_of(desired.cluster, desired.shape, desired.release);
        let target = Target {
            order: Some(sealed_order::seal(
                &self.broker.key,
                &order,
                self.broker.config.secrets_serial,
                clock::now(),
            )),
            ..self.target(desired)
        };
        self.broker
            .driver
            .set_owner(&target, &desired.cluster.tenant);
        // The volumes of an abandoned worker may be restored.
        let depth = match target.abandon.is_empty() {
            true => Depth::Metadata,
            false => Depth::AllData,
        };
        let result = self.reading(desired, depth, || {
            self.broker.driver.apply(&target, context)
        });
        self.after_installation(desired, result)
    }

    fn maintain(
        &self,
        desired: &Desired<'_>,
        window: Option<Window>,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        self.broker
            .driver
            .maintain(&self.target(desired), window, context)
    }

    fn check(&self, desired: &Desired<'_>, context: &dyn Context) -> Result<Report, Failure> {
        let target = self.target(desired);
        // An older broker has created the cluster, or the route registry has lost its data.
        self.broker
            .driver
            .set_owner(&target, &desired.cluster.tenant);
        let report = self.broker.driver.check(&target, context)?;
        // A record that was adopted, or that an older broker has written, does not know its keys.
        if report.is_converged() {
            self.confirm_token_keys(desired)?;
        }
        Ok(report)
    }

    fn restore(
        &self,
        desired: &Desired<'_>,
        file: &str,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        let file = backups::path(&self.broker.config.backups, &desired.cluster.name, file);
        let valid_bindings = || {
            self.write(async |transaction| {
                let names = bindings::valid_credentials(transaction, &desired.cluster.name);
                names.await.map(Some)
            })
        };
        let is_running = desired.cluster.phase == Phase::Running;
        let target = Target {
            valid_bindings: is_running.then(valid_bindings).transpose()?,
            ..self.target(desired)
        };
        self.broker
            .driver
            .set_owner(&target, &desired.cluster.tenant);
        let result = self.reading(desired, Depth::AllData, || {
            self.broker.driver.restore(&target, &file, context)
        });
        self.after_installation(desired, result)
    }

    fn destroy(
        &self,
        desired: &Desired<'_>,
        context: &dyn Context,
        _: &Permit,
    ) -> Result<(), Failure> {
        self.broker.driver.destroy(&self.target(desired), context)
    }

    fn back_up(
        &self,
        desired: &Desired<'_>,
        file: &str,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<(u64, BackupReport), Failure> {
        let directory = self
            .broker
            .config
            .backups
            .directory
            .join(&desired.cluster.name);
        let write = |partial: &Path| {
            self.broker
                .driver
                .backup(&self.target(desired), Some(partial), rules, context)
        };
        let add =
            || backups::add(&directory, file, write).map_err(|it| file_failure(&directory, &it))?;
        self.writing(desired, Depth::Metadata, add, |(_, report)| {
            is_complete(report)
        })
    }

    fn back_up_volumes(
        &self,
        desired: &Desired<'_>,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<BackupReport, Failure> {
        let driver = &self.broker.driver;
        let back_up = || driver.backup(&self.target(desired), None, rules, context);
        self.writing(desired, Depth::Metadata, back_up, is_complete)
    }

    fn change_volumes(
        &self,
        desired: &Desired<'_>,
        change: &VolumeChange<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        let driver = &self.broker.driver;
        let depth = match change.request {
            VolumeRequest::Restore { .. } => Depth::AllData,
            _ => Depth::Metadata,
        };
        let change = || driver.change_volumes(&self.target(desired), change, context);
        self.writing(desired, depth, change, |_| true)
    }

    fn back_up_superseded(
        &self,
        desired: &Desired<'_>,
        request: &SupersededBackup<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        let driver = &self.broker.driver;
        let back_up = || driver.back_up_superseded(&self.target(desired), request, context);
        self.writing(desired, Depth::Metadata, back_up, |_| true)
    }

    fn rescue_volumes(
        &self,
        desired: &Desired<'_>,
        node: &str,
        claims: &[String],
        context: &dyn Context,
    ) -> Result<(), Failure> {
        let driver = &self.broker.driver;
        self.reading(desired, Depth::AllData, || {
            driver.rescue_volumes(&self.target(desired), node, claims, context)
        })
    }

    fn delete_backup(&self, cluster: &str, file: &str, permit: &Permit) -> Result<(), Failure> {
        let file = backups::path(&self.broker.config.backups, cluster, file);
        let delete =
            || Deletion::decide(Asset::BackupFile, &file, permit.backup_reason())?.remove_file();
        replication::with_directory(self.broker, cluster, Depth::None, delete)
            .map_err(|it| file_failure(&file, &it))
    }

    fn purge(&self, cluster: &Cluster, permit: &Permit) -> Result<(), Failure> {
        let directory = self.broker.config.backups.directory.join(&cluster.name);
        // The record lists no backup any more, and the cluster's own bundle may be gone.
        let policy = &self.broker.view.policy;
        let mut target = driver::target(
            cluster,
            &cluster.shape,
            policy.releases.last().unwrap_or(&cluster.release),
            policy.shared(cluster),
            &[],
            &self.broker.config,
        );
        target.backup = backups::newest(&directory);
        self.broker.driver.purge(&target)?;
        let lock = self
            .broker
            .replicas
            .lock(&self.broker.config.backups.directory, &cluster.name);
        self.broker
            .runtime
            .block_on(lock)
            .purge(permit.backup_reason())
            .map_err(|it| file_failure(&directory, &it))?;
        self.write(async |transaction| {
            // A new cluster may have taken its ID meanwhile.
            let current: Option<Cluster> = transaction.get(&keys::cluster(&cluster.name)).await?;
            if let Some(it) = current {
                transaction.delete(keys::instance(&it.account, &it.instance_id));
            }
            transaction.delete(keys::cluster(&cluster.name));
            Ok(Some(()))
        })
    }
}

impl Claim<'_> {
    /// Runs an attempt that needs the cluster's backups, once they are repaired to this depth.
    fn reading<T>(&self, desired: &Desired<'_>, depth: Depth, attempt: impl FnOnce() -> T) -> T {
        replication::with_directory(self.broker, &desired.cluster.name, depth, attempt)
    }

    /// Runs an attempt that writes to the cluster's directory. Whatever the result, it charges the tenant for what that holds, and
    /// replicates it. The measurement before it finds what an attempt has left whose broker was killed.
    ///
    /// If this broker has too little room and another has more, the attempt counts as cancelled, and that one repeats it.
    fn writing<T>(
        &self,
        desired: &Desired<'_>,
        depth: Depth,
        attempt: impl FnOnce() -> Result<T, Failure>,
        is_complete: impl FnOnce(&T) -> bool,
    ) -> Result<T, Failure> {
        let (broker, cluster) = (self.broker, desired.cluster);
        // With less than a quarter of their size left, a tenant's backups start to lose their history.
        if replication::has_handed_over(broker, cluster.volumes.measured_bytes / 4) {
            return Err(super::cancelled());
        }
        let result = self.reading(desired, depth, || {
            self.measure_backups(&cluster.name);
            attempt()
        });
        self.measure_backups(&cluster.name);
        // A restore that fails may have added an undo point too. Afterwards the brokers hold the same data, so their room compares.
        let shared = self.share(desired);
        let has_failed = !result.as_ref().is_ok_and(is_complete) && !self.job.is_cancelled();
        let most_bytes = broker.config.total_backup_quota_of(&cluster.tenant);
        if has_failed && replication::has_handed_over(broker, most_bytes) {
            return Err(super::cancelled());
        }
        shared.and(result)
    }

    fn measure_backups(&self, name: &str) {
        let measured = backups::volume_bytes(&self.broker.config.backups.directory.join(name));
        let recorded = measured
            .map_err(|error| error.to_string())
            .and_then(|bytes| {
                let updated = self.update(&|cluster| {
                    cluster.volumes.measured_bytes = bytes;
                    Ok(())
                });
                updated.map_err(|failure| failure.message)
            });
        if let Err(error) = recorded {
            tracing::warn!(
                cluster = name,
                error,
                "cannot record the size of a cluster's backups"
            );
        }
    }

    /// Passes the result of an apply or a restore on. One that skipped only workers has reached every master.
    fn after_installation(
        &self,
        desired: &Desired<'_>,
        result: Result<(), Failure>,
    ) -> Result<(), Failure> {
        if result
            .as_ref()
            .err()
            .is_none_or(|it| it.kind == FailureKind::Incomplete)
        {
            self.confirm_token_keys(desired)?;
        }
        result
    }

    fn confirm_token_keys(&self, desired: &Desired<'_>) -> Result<(), Failure> {
        if self.broker.features(desired.release).is_none() {
            return Ok(());
        }
        let installed = self.broker.token_keys(desired.cluster, desired.release);
        let mut confirmed = desired.cluster.token_keys.clone();
        TokenKeys::confirm(&mut confirmed, &installed, clock::now());
        let has_broker_login = confirmed.is_some();
        if confirmed != desired.cluster.token_keys
            || has_broker_login != desired.cluster.has_broker_login
        {
            self.update(&|cluster| {
                TokenKeys::confirm(&mut cluster.token_keys, &installed, clock::now());
                cluster.has_broker_login = has_broker_login;
                Ok(())
            })?;
        }
        Ok(())
    }

    fn share(&self, it: &Desired<'_>) -> Result<(), Failure> {
        replication::share(self.broker, &it.cluster.name).map_err(|error| {
            tracing::warn!(error = format!("{error:#}"), "cannot replicate a backup");
            super::cancelled()
        })
    }

    fn provider(&self) -> Provider<'_> {
        Provider(&self.broker.config.provider)
    }

    fn target(&self, it: &Desired<'_>) -> Target {
        driver::target(
            it.cluster,
            it.shape,
            it.release,
            it.shared,
            &self.broker.token_keys(it.cluster, it.release),
            &self.broker.config,
        )
    }
}

/// Makes `count` calls, at most [`MAX_PARALLEL_CALLS`] at a time, and returns their results in order.
fn in_parallel<T: Send>(count: usize, call: &(dyn Fn(usize) -> T + Sync)) -> Vec<T> {
    let indexes = Vec::from_iter(0..count);
    daemon::parallel::map(&indexes, MAX_PARALLEL_CALLS, |index| call(*index))
}

fn is_complete(report: &BackupReport) -> bool {
    report.volumes.iter().all(|it| it.failure.is_none())
}

fn file_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(FailureKind::Step, format!("{}: {error}", path.display()))
}
