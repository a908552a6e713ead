//! The broker's driver: runs the provisioner's operations for `provisioner serve`.

mod applications;
mod causes;
mod data_disks;
mod first_boot;
mod locks;
pub(crate) mod orders;
mod report;
pub(crate) mod session;
mod ssh_config;
mod workspace;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use broker::driver::{
    BackupReport, BackupRules, Context, Credentials, DiskWork, Driver, ReleaseFeatures, Report,
    RestorePoint, SupersededBackup, Target, VolumeChange,
};
use broker::hosts::first_boot::FirstBoot;
use broker::hosts::pool::Pool;
use broker::model::access_log::{LogQuery, RouterLog};
use broker::model::clock::Millis;
use broker::model::failure::{Failure, FailureKind};
use broker::model::infrastructure::{PoolState, RouterState};
use broker::model::parameters::Access;
use broker::model::record::Binding;
use broker::model::traffic::Reading;
use broker::service::Service;
use clap::ValueEnum as _;
use config::broker::{BrokerConfig, Release, Window};
use config::cluster::{ClusterSpec, JWT_AUTHENTICATORS_SINCE, Registry};
use config::plans::Plan;
use config::pool::PoolFile;
use deletion::{Expiry, Reason};
use registry_client::Proof;

pub(crate) use self::first_boot::CloudInit;
use self::session::Session;
pub(crate) use self::workspace::Workspace;
use crate::host::edge::Edge;
use crate::model::input::read_as;
use crate::model::render::addons::gateway;
use crate::operations::backup;
use crate::operations::credentials::{self, Revoked, Role};
use crate::operations::{
    self, ApplyOptions, Departures, DestroyOptions, Error, Executable, MaintainOptions,
    RestoreOptions, RestorePolicy, RestoredVolumes, StatusOptions, Wanted,
};
use crate::planning::survey::Manager;
use crate::volumes::service::superseded;

/// Works on real hosts.
pub(crate) struct Provisioner {
    pub(crate) config: BrokerConfig,
    executable: Arc<Executable>,
    /// The SHA-256 of the provisioner itself, which renders the hosts' files.
    build: String,
    pub(crate) key: broker::storage::key::Key,
    /// The route registries of the shared settings.
    registry: Option<Registry>,
    /// The pool file, if the provider is the built-in pool.
    pool: Option<PathBuf>,
    cloud_init: CloudInit,
}

impl Provisioner {
    pub(crate) fn new(service: &Service, pool: Option<PathBuf>) -> anyhow::Result<Self> {
        let own = Executable::own().context("cannot read the provisioner's own binary")?;
        Ok(Self {
            config: service.config.clone(),
            executable: Arc::new(Executable::agent().context("cannot read the agent")?),
            build: own.sha256().to_owned(),
            key: service.key.clone(),
            registry: config::broker::parse_settings(&service.plans.cluster)
                .ok()
                .and_then(|it| it.registry),
            pool,
            cloud_init: CloudInit::new(service.config.ssh_config.clone(), &service.config.state),
        })
    }

    fn pool_hosts(&self) -> Option<Vec<broker::hosts::pool::HostStatus>> {
        Pool(read_as(self.pool.as_ref()?, PoolFile::parse).ok()?)
            .preview()
            .ok()
    }

    fn departures(&self, target: &Target) -> Departures {
        Departures {
            backup: self.newest_volumes(target).map(Arc::new),
            ..departures(target)
        }
    }
}

impl Driver for Provisioner {
    /// The file is read at each use, so that a new CA needs no restart.
    fn router_ca(&self) -> Result<Option<String>, Failure> {
        let read = |file: &PathBuf| {
            let text =
                certificates::pem::read_chain(file).with_context(|| file.display().to_string())?;
            credentials::kubeconfig::router_ca(&text, &file.display().to_string())
        };
        let ca = self.config.router_ca.as_ref().map(read).transpose();
        ca.map_err(|error| Failure::new(FailureKind::Invalid, format!("`router_ca`: {error:#}")))
    }

    fn features(&self, release: &Release) -> Result<ReleaseFeatures, Failure> {
        let bundle = operations::Bundle::open(&release.bundle);
        let bundle =
            bundle.map_err(|error| Failure::new(FailureKind::Invalid, error.to_string()))?;
        let has_item = |name| bundle.item(name).is_some();
        let is_installable = bundle.release() != agent::release::GatehouseRelease::Unsupported;
        Ok(ReleaseFeatures {
            is_installable,
            verifies_tokens: release.kubernetes.minor >= JWT_AUTHENTICATORS_SINCE
                && has_item(agent::binary::NAME)
                && is_installable,
            has_gateway: gateway::ADDON.items().all(has_item),
            uses_data_disks: bundle.release().is_current() && has_item(agent::binary::NAME),
        })
    }

    fn access_log(&self, query: &LogQuery) -> Vec<RouterLog> {
        let edge = self.registry.as_ref().and_then(|it| Edge::new(it).ok());
        let answers = edge.map(|it| {
            it.ask_each(async |client| {
                let filter = report::log_filter(query, &client.address().to_string());
                client.access_log(&query.cluster, &filter).await.ok()
            })
        });
        answers
            .into_iter()
            .flatten()
            .map(report::router_log)
            .collect()
    }

    fn validate(&self, target: &Target) -> Result<(), Failure> {
        self.router_ca()?;
        wanted(target).map(drop)
    }

    fn build(&self) -> String {
        self.build.clone()
    }

    fn routers(&self) -> Vec<RouterState> {
        let edge = self
            .registry
            .as_ref()
            .and_then(|it| Edge::with_proof(&it.addresses, it.ca.clone(), Proof::None).ok());
        let answers = edge.map(|it| it.ask_each(async |client| client.health().await.is_ok()));
        answers
            .into_iter()
            .flatten()
            .map(|(address, up)| RouterState { address, up })
            .collect()
    }

    fn traffic(&self) -> Vec<Reading> {
        let edge = self.registry.as_ref().and_then(|it| Edge::new(it).ok());
        let answers = edge.map(|it| it.ask_each(async |client| client.traffic().await.ok()));
        answers.into_iter().flatten().map(report::reading).collect()
    }

    fn announcing_nodes(&self) -> Option<BTreeSet<(String, String)>> {
        let edge = Edge::new(self.registry.as_ref()?).ok()?;
        let instances = edge.ask(async |client| client.instances(None).await).ok()?;
        let names = instances.into_iter().map(|it| (it.tenant, it.instance));
        Some(names.collect())
    }

    fn data_disk(
        &self,
        target: &Target,
        work: &DiskWork,
        context: &dyn Context,
    ) -> Result<u64, Failure> {
        self.work_on_disk(target, work, context)
    }

    /// The pool's hosts exist already, and get their user data when they are reimaged.
    fn first_boot(&self) -> Option<&dyn FirstBoot> {
        self.pool.is_none().then_some(&self.cloud_init)
    }

    fn pool(&self) -> Option<PoolState> {
        let hosts = self.pool_hosts()?;
        let count = |state| {
            hosts
                .iter()
                .filter(|it| it.state == state && it.blocked.is_none())
                .count()
        };
        let (free, leased) = (count("free"), count("leased"));
        Some(PoolState {
            free,
            leased,
            unavailable: hosts.len() - free - leased,
        })
    }

    fn quarantined_hosts(&self, tenant: &str) -> usize {
        let hosts = self.pool_hosts().unwrap_or_default();
        hosts
            .iter()
            .filter(|host| host.charged && host.tenant.as_deref() == Some(tenant))
            .count()
    }

    fn set_owner(&self, target: &Target, tenant: &str) {
        // The cluster's own settings name the registry that has its routes.
        let Some(registry) = parse(&target.file, target)
            .ok()
            .and_then(|spec| spec.registry)
        else {
            return;
        };
        let result = Edge::new(&registry)
            .and_then(|edge| crate::phases::registry::set_owner(&edge, &target.name, Some(tenant)));
        if let Err(error) = result {
            let error = format!("{error:#}");
            tracing::warn!(
                cluster = target.name,
                error,
                "cannot set a cluster's owner in the route registry"
            );
        }
    }

    fn apply(&self, target: &Target, context: &dyn Context) -> Result<(), Failure> {
        let wanted = wanted(target)?;
        let options = ApplyOptions {
            departures: self.departures(target),
            is_unattended: true,
            ..ApplyOptions::default()
        };
        Session::open(self, target, context)?.run(|it| {
            operations::apply_with_order(&wanted, &options, it, target.order.as_deref()).map(drop)
        })
    }

    fn maintain(
        &self,
        target: &Target,
        window: Option<Window>,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        let wanted = wanted(target)?;
        let options = MaintainOptions {
            window,
            ..MaintainOptions::default()
        };
        Session::open(self, target, context)?
            .run(|it| operations::maintain(&wanted, &options, it).map(drop))
    }

    fn check(&self, target: &Target, context: &dyn Context) -> Result<Report, Failure> {
        let wanted = wanted(target)?;
        let options = StatusOptions {
            plan: Some(self.departures(target)),
            // What a binding's kubeconfig trusts.
            router_ca: Some(self.router_ca()?.unwrap_or_default()),
        };
        let (status, for_tenant) = Session::open(self, target, context)?.run(|environment| {
            operations::status_with(&wanted, &options, environment, |site, view| {
                let master = view.cluster.api_master.as_deref();
                let with_own_ca = master.filter(|_| view.spec.edge.api.passthrough);
                Report {
                    applications: master.and_then(|it| applications::read(site, it).ok()),
                    usage: applications::usage(view),
                    superseded: superseded::by_worker(view),
                    without_volumes: superseded::without_volumes(view),
                    waiting_pods: superseded::waiting_pods(view),
                    api_ca: with_own_ca.and_then(|it| site.kube().on(it).cluster_ca().ok()),
                    ..Report::default()
                }
            })
        })?;
        let previous = target
            .previous
            .as_ref()
            .map(|it| parse(it, target))
            .transpose()?;
        Ok(report::of(
            &status,
            target,
            previous.iter().chain([&wanted.spec]),
            for_tenant,
        ))
    }

    fn backup(
        &self,
        target: &Target,
        file: Option<&Path>,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<BackupReport, Failure> {
        self.back_up(target, file, rules, context)
    }

    fn change_volumes(
        &self,
        target: &Target,
        change: &VolumeChange<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        self.fulfil(target, change, context)
    }

    fn rescue_volumes(
        &self,
        target: &Target,
        node: &str,
        claims: &[String],
        context: &dyn Context,
    ) -> Result<(), Failure> {
        let wanted = wanted(target)?;
        let backup = self.newest_volumes(target);
        Session::open(self, target, context)?
            .run(|it| operations::rescue_claims(&wanted, backup, node, claims, it))
    }

    fn back_up_superseded(
        &self,
        target: &Target,
        request: &SupersededBackup<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        self.save_superseded(target, request, context)
    }

    fn restore_points(&self, cluster: &str) -> Result<Vec<RestorePoint>, Failure> {
        self.list_points(cluster)
    }

    fn is_repository_config(
        &self,
        target: &Target,
        release: &Release,
        repository: &Path,
        file: &Path,
    ) -> bool {
        let bundle = operations::Bundle::open(&release.bundle).ok();
        let found = self.backed_up_volumes(target).zip(bundle);
        found.is_some_and(|(volumes, bundle)| {
            crate::backup::restic::authenticate_config(repository, file, volumes.password, &bundle)
                .is_ok()
        })
    }

    fn restore(&self, target: &Target, file: &Path, context: &dyn Context) -> Result<(), Failure> {
        let wanted = wanted(target)?;
        let revoked = Revoked {
            prefix: Binding::CREDENTIAL_PREFIX,
            except: target.valid_bindings.clone().unwrap_or_default(),
        };
        let policy = RestorePolicy {
            replaces_masters: target.valid_bindings.is_some(),
            ..RestorePolicy::default()
        };
        let options = RestoreOptions {
            backup: file,
            identity: &self.config.backups.key,
            departures: Departures {
                abandon_all: true,
                ..departures(target)
            },
            // It was verified when it was taken, and no data on the hosts is deleted.
            skip_verify: true,
            revoked: Some(&revoked),
            volumes: RestoredVolumes::Missing,
            volume_directory: None,
            // The cluster may have been deleted without a final backup.
            uses_newest_points: policy.replaces_masters || target.backup.as_deref() == Some(file),
        };
        Session::open(self, target, context)?
            .without_removal_gate()
            .run(|it| match self.file_with_password(target, &options)? {
                Some(file) => {
                    operations::restore_with(&wanted, &file.options(&options), policy, it)
                }
                None => operations::restore_with(&wanted, &options, policy, it),
            })
    }

    fn purge(&self, target: &Target) -> Result<(), Failure> {
        let Some(volumes) = self
            .backed_up_volumes(target)
            .filter(|it| it.catalog.s3.is_some())
        else {
            return Ok(());
        };
        // A deleted cluster has no hosts, without which its file is invalid.
        let mut file: serde_json::Value = serde_json::from_str(&target.file).unwrap_or_default();
        file["plan"] = "single".into();
        file["masters"] = serde_json::json!([{"name": "master-1", "address": "192.0.2.1"}]);
        let spec = parse(&file.to_string(), target)?;
        let bundle = operations::Bundle::open(&spec.bundle.clone().unwrap_or_default())
            .map_err(Error::invalid);
        let purged = bundle.and_then(|it| {
            Ok(backup::delete_repository(
                &volumes,
                &spec,
                &it,
                Reason::Expired(Expiry::Retention),
            )?)
        });
        purged.map_err(|it| {
            Failure::new(
                FailureKind::Step,
                format!("cannot delete the volumes' backups from S3: {it}"),
            )
        })
    }

    fn destroy(&self, target: &Target, context: &dyn Context) -> Result<(), Failure> {
        let mut spec = parse(&target.file, target)?;
        spec.masters.retain(|it| !target.spared.contains(&it.name));
        spec.workers.retain(|it| !target.spared.contains(&it.name));
        let options = DestroyOptions {
            skip_unreachable: true,
            skip_locked_workers: true,
        };
        Session::open(self, target, context)?.run(|environment| {
            match operations::destroy(&spec, options, environment) {
                Err(error @ Error::Cancelled(_)) => Err(error),
                // A dedicated master's lock is an operator's or a broker's. On a single host, it may be the tenant's.
                Err(error @ Error::Locked(_)) if spec.plan == Plan::Clustered => Err(error),
                Err(_) => operations::clean_registry(&spec),
                Ok(_) => Ok(()),
            }
        })
    }

    fn grant(
        &self,
        target: &Target,
        name: &str,
        access: &Access,
        context: &dyn Context,
    ) -> Result<Credentials, Failure> {
        let (spec, router_ca) = (parse(&target.file, target)?, self.router_ca()?);
        let access = credentials::Access {
            name: name.to_owned(),
            role: Role::from_str(&access.role, false)
                .map_err(|it| Failure::new(FailureKind::Invalid, it))?,
            namespace: access.namespace.clone(),
            expires: Duration::from_secs(access.lifetime_seconds),
        };
        let issued = Session::open(self, target, context)?.run_for_tenant(|environment| {
            let create = || credentials::create(&spec, &access, router_ca.as_deref(), environment);
            match create() {
                // An interrupted attempt has issued a token that nobody received.
                Err(Error::Invalid(_)) => {
                    credentials::revoke(&spec, name, environment).and_then(|_| create())
                }
                result => result,
            }
        })?;
        let expires = millis(&issued.expires);
        Ok(Credentials {
            server: format!("https://api-{}.{}", spec.name, spec.dns.zone),
            expires: expires.ok_or_else(|| {
                Failure::new(
                    FailureKind::Step,
                    "the API server reported an invalid expiry",
                )
            })?,
            kubeconfig: issued.kubeconfig,
            token: issued.token,
        })
    }

    fn revoke(&self, target: &Target, name: &str, context: &dyn Context) -> Result<(), Failure> {
        let spec = parse(&target.file, target)?;
        Session::open(self, target, context)?
            .run(|it| credentials::revoke(&spec, name, it).map(drop))
    }
}

pub(crate) fn parse(text: &str, target: &Target) -> Result<ClusterSpec, Failure> {
    let invalid = |errors| {
        Failure::new(
            FailureKind::Invalid,
            format!("the generated cluster file is invalid: {errors}"),
        )
    };
    ClusterSpec::parse(text, &target.base).map_err(invalid)
}

/// The target's cluster files, and their bundle.
pub(crate) fn wanted(target: &Target) -> Result<Wanted, Failure> {
    let invalid = |error: Error| Failure::new(FailureKind::Invalid, error.to_string());
    let wanted =
        Wanted::parse_for(Manager::Broker, &target.file, &target.base, None).map_err(invalid)?;
    let dead = target.dead_workers.iter().map(|it| &it.file);
    let mut files = target.previous.iter().chain(dead);
    files.try_fold(wanted, |wanted, text| {
        wanted.with_previous(&parse(text, target)?).map_err(invalid)
    })
}

pub(crate) fn departures(target: &Target) -> Departures {
    Departures {
        abandon: target.abandon.iter().cloned().collect(),
        accept_data_loss: target.accepted_losses.iter().cloned().collect(),
        ..Departures::default()
    }
}

/// Reads a time as Kubernetes writes it: `2026-12-18T01:54:58Z`.
pub(crate) fn millis(text: &str) -> Option<Millis> {
    let (year, rest) = text.strip_suffix('Z')?.split_once('-')?;
    let numbers: Option<Vec<u8>> = rest
        .split(['-', 'T', ':'])
        .map(|it| it.parse().ok())
        .collect();
    let [month, day, hour, minute, second] = numbers?.try_into().ok()?;
    let date =
        time::Date::from_calendar_date(year.parse().ok()?, month.try_into().ok()?, day).ok()?;
    let seconds = date
        .with_hms(hour, minute, second)
        .ok()?
        .assume_utc()
        .unix_timestamp();
    Some(Millis::try_from(seconds).ok()? * 1000)
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_expiry_is_read_as_utc() {
        assert_eq!(
            super::millis("2026-12-21T00:01:02Z"),
            Some(1_797_811_262_000)
        );
        assert_eq!(super::millis("2026-13-21T00:01:02Z"), None);
    }
}
