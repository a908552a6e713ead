//! The real [`Backend`]: the store, the provider's command, the driver and the backup directory.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{io, iter, thread};

use config::cluster::Ssh;
use deletion::{Asset, Deletion};

use super::claim::Claim;
use super::{Backend, Desired};
use crate::decisions::gate::Permit;
use crate::decisions::volumes;
use crate::driver::{self, BackupReport, BackupRules, Context, Report, Target, VolumeChange};
use crate::hosts::first_boot::LOGIN_USER;
use crate::hosts::provider::{Acquire, Host, Listed, Provider, Release, Resize, Start};
use crate::model::clock;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Binding, Cluster, Phase, Rollout, Subject, TokenKeys};
use crate::model::situation::Situation;
use crate::replication;
use crate::state::adoption;
use crate::storage::database::keys;
use crate::storage::{backups, sealed_order};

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

    fn zones(&self, cluster: &str) -> Result<Vec<String>, Failure> {
        self.provider().zones(cluster)
    }

    fn list(&self, cluster: &str) -> Result<Vec<Listed>, Failure> {
        self.provider().list(cluster)
    }

    fn start_stopped(&self, request: &Start) -> Result<Vec<String>, Failure> {
        self.provider().start_stopped(request)
    }

    fn resize(&self, request: &Resize) -> Result<(), Failure> {
        self.provider().resize(request)
    }

    fn release(&self, request: &Release, _: &Permit) -> Result<(), Failure> {
        self.provider().release(request)
    }

    fn apply(&self, desired: &Desired<'_>, context: &dyn Context) -> Result<(), Failure> {
        let order = adoption::order_of(desired.cluster, desired.shape, desired.release);
        let target = Target {
            order: Some(sealed_order::seal(&self.broker.key, &order, clock::now())),
            ..self.target(desired)
        };
        self.broker
            .driver
            .set_owner(&target, &desired.cluster.tenant);
        let result = self.broker.driver.apply(&target, context);
        self.after_installation(desired, result)
    }

    fn maintain(&self, desired: &Desired<'_>, context: &dyn Context) -> Result<(), Failure> {
        self.broker.driver.maintain(&self.target(desired), context)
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
        let target = self.target(desired);
        self.broker
            .driver
            .set_owner(&target, &desired.cluster.tenant);
        let result = self.broker.driver.restore(&target, &file, context);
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
        let added = self.charging(desired, || backups::add(&directory, file, write));
        let added = added.map_err(|it| file_failure(&directory, &it))??;
        self.share(desired).map(|()| added)
    }

    fn back_up_volumes(
        &self,
        desired: &Desired<'_>,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<BackupReport, Failure> {
        let driver = &self.broker.driver;
        let report = self.charging(desired, || {
            driver.backup(&self.target(desired), None, rules, context)
        })?;
        self.share(desired).map(|()| report)
    }

    fn change_volumes(
        &self,
        desired: &Desired<'_>,
        change: &VolumeChange<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        let driver = &self.broker.driver;
        let result = self.charging(desired, || {
            driver.change_volumes(&self.target(desired), change, context)
        });
        // A restore that fails may have added an undo point too.
        self.share(desired).and(result)
    }

    fn rescue_volumes(
        &self,
        desired: &Desired<'_>,
        node: &str,
        claims: &[String],
        context: &dyn Context,
    ) -> Result<(), Failure> {
        self.broker
            .driver
            .rescue_volumes(&self.target(desired), node, claims, context)
    }

    fn delete_backup(&self, cluster: &str, file: &str, permit: &Permit) -> Result<(), Failure> {
        let file = backups::path(&self.broker.config.backups, cluster, file);
        Deletion::decide(Asset::BackupFile, file.display(), permit.backup_reason())
            .and_then(|deletion| deletion.remove_file(&file))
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
        Deletion::decide(
            Asset::Repository,
            directory.display(),
            permit.backup_reason(),
        )
        .and_then(|deletion| deletion.remove_directory(&directory))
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
    /// Runs an attempt that writes to the cluster's directory, and charges the tenant for what that holds, whatever the result. The
    /// measurement before it finds what an attempt has left whose broker was killed.
    fn charging<T>(&self, desired: &Desired<'_>, attempt: impl FnOnce() -> T) -> T {
        self.measure_backups(&desired.cluster.name);
        let result = attempt();
        self.measure_backups(&desired.cluster.name);
        result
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
    let next = AtomicUsize::new(0);
    let work = || {
        let indexes = iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let indexes = indexes.take_while(|index| *index < count);
        Vec::from_iter(indexes.map(|index| (index, call(index))))
    };
    let results: BTreeMap<usize, T> = thread::scope(|scope| {
        let threads = Vec::from_iter((0..count.min(MAX_PARALLEL_CALLS)).map(|_| scope.spawn(work)));
        let joined = threads.into_iter().map(|thread| thread.join());
        joined
            .flat_map(|results| results.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    results.into_values().collect()
}

fn file_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(FailureKind::Step, format!("{}: {error}", path.display()))
}
