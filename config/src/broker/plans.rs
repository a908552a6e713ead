//! `plans.yaml`: the catalog of a broker.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::template::{Template, TemplateKind};
use crate::cluster::Version;
use crate::error::{ConfigErrors, InvalidValue};
use crate::net::IpRange;
use crate::net::kinds::{duration, label};
use crate::plans::{Plan, Size};
use crate::pod_network;
use crate::reader::kinds::{
    Boolean, PathKind, Text, integer, list, mapping, number_choice, placed, refuse_twice, text,
    values,
};
use crate::reader::{self, Fields, Mapping, declare_mapping};

/// `max_workers` of a plan that sets none.
const DEFAULT_MAX_WORKERS: usize = 5;

declare_mapping! {
    /// Everything in `plans.yaml`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct PlansFile {
        /// How the catalog shows the service.
        pub service: Service = defaulted(mapping::<Service>(), json!({})),
        /// Kubernetes versions with their bundles, oldest first. New clusters get the last. An upgrade passes through the
        /// newest release of each minor version on the way.
        pub releases: Vec<Release> = required(list(placed(mapping::<Release>())).of_length(1..=1000)) => values(releases?),
        /// Fields of cluster.yaml for all clusters. `dns`, `routers` and `registry` are required. The broker sets `name`,
        /// `plan`, `version`, `masters`, `workers`, `bundle` and `resize`.
        pub cluster: Template = required(TemplateKind::Shared),
        /// The plans that tenants can order.
        pub plans: Vec<ServicePlan> = required(list(placed(mapping::<ServicePlan>())).of_length(1..=100)) => values(plans?),
    }
    check(f) {
        for pair in releases.iter().flat_map(|it| it.windows(2)) {
            if let Err(reason) = follows(&pair[0].value, &pair[1].value) {
                f.refuse_item(&pair[1], reason);
            }
        }
        if let Some(plans) = &plans {
            refuse_twice(f, plans, "this plan's name", |it| it.name.clone());
            refuse_twice(f, plans, "this plan's ID", |it| it.id.clone());
        }
        for (plan, shared) in plans.iter().flatten().zip(cluster.iter().cycle()) {
            let ServicePlan { masters, max_workers, .. } = plan.value;
            if let Err(reason) = check_pod_network(shared, masters + max_workers) {
                f.refuse_item(plan, reason.help("lower `max_workers`, or widen `cluster.networks.pods`"));
            }
        }
    }
}

/// The service, as the catalog shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Its ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its description.
    pub description: String,
    /// The lifetime of a binding that has no `expires` parameter.
    pub binding_lifetime: Duration,
    /// The same for the binding of an application.
    pub application_binding_lifetime: Duration,
}

impl Service {
    /// The lifetimes that a binding may have. Kubernetes issues no token for less than ten minutes.
    pub const BINDING_LIFETIMES: RangeInclusive<Duration> =
        Duration::from_mins(10)..=Duration::from_hours(365 * 24);
}

declare_mapping! {
    /// A version of Kubernetes with its bundle.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub struct Release {
        /// The Kubernetes version.
        pub kubernetes: Version = required(Version::kind()),
        /// The bundle. Keep it, unchanged, while any cluster or restorable backup is on this release.
        pub bundle: PathBuf = required(PathKind::FileOrDirectory),
        /// `maintenance_info.version` in the API. Default: the Kubernetes version.
        pub version: Version = optional(Version::kind()) => version?.or(kubernetes)?,
    }
}

/// What a tenant can order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePlan {
    /// Its ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its description.
    pub description: String,
    /// Whether the catalog shows it as free of charge.
    pub is_free: bool,
    /// The topology.
    pub topology: Plan,
    /// The number of masters.
    pub masters: usize,
    /// The default number of workers; zero with the single topology.
    pub workers: usize,
    /// The most workers that a tenant may choose.
    pub max_workers: usize,
    /// The size of dedicated masters.
    pub master_size: Size,
    /// The sizes that a tenant may choose for hosts that run pods. The first is the default.
    pub sizes: Vec<Size>,
    /// Fields of `cluster.yaml` that replace the shared ones.
    pub cluster: Template,
}

impl PlansFile {
    /// Reads `plans.yaml`. `file` names the text in errors, and relative paths are resolved against its directory.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }

    /// The release of new clusters, and the target of upgrades.
    #[must_use]
    pub fn latest(&self) -> &Release {
        self.releases.last().expect("the parser requires a release")
    }

    /// A plan by its ID.
    #[must_use]
    pub fn plan(&self, id: &str) -> Option<&ServicePlan> {
        self.plans.iter().find(|it| it.id == id)
    }
}

/// Checks that the pod network of these settings has a subnet for each of a cluster's hosts, and for the spare of each role.
///
/// # Errors
/// If it is too narrow.
pub fn check_pod_network(settings: &Template, hosts: usize) -> Result<(), InvalidValue> {
    const SPARES: usize = 2;
    let written = settings.get("networks").and_then(|it| it["pods"].as_str());
    let pods = IpRange::parse(written.unwrap_or(pod_network::DEFAULT_RANGE))?;
    let room = pod_network::max_hosts(&pods).saturating_sub(SPARES);
    if hosts <= room {
        return Ok(());
    }
    Err(InvalidValue::new(format!(
        "the pod network {pods} has room for {room} hosts, not for {hosts}"
    )))
}

fn follows(before: &Release, release: &Release) -> Result<(), InvalidValue> {
    let (from, to) = (before.kubernetes, release.kubernetes);
    if to < from || release.version <= before.version {
        let message = format!("{} is not newer than {}", release.version, before.version);
        let help = "list releases oldest first; a new bundle of the same Kubernetes needs a \
                    higher `version`";
        return Err(InvalidValue::new(message).help(help));
    }
    if to.minor.saturating_sub(from.minor) > 1 {
        let message = format!("Kubernetes cannot be upgraded from {from} directly to {to}");
        return Err(InvalidValue::new(message).help("add a release of each minor version"));
    }
    Ok(())
}

fn id() -> Text<String> {
    text("an ID", Some("^[A-Za-z0-9._~-]{1,255}$"), |it| {
        let is_unreserved = |it: u8| it.is_ascii_alphanumeric() || b"._~-".contains(&it);
        if (1..=255).contains(&it.len()) && it.bytes().all(is_unreserved) {
            return Ok(it.to_owned());
        }
        Err(InvalidValue::new(
            "must be 1 to 255 letters, digits, dots, dashes, underscores or tildes",
        ))
    })
}

fn description() -> Text<String> {
    text("a description", Some("\\S"), |it| match it.trim() {
        "" => Err(InvalidValue::new("must not be empty")),
        text => Ok(text.to_owned()),
    })
}

impl Mapping for Service {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let id = f.defaulted(
            "id",
            "`service_id` in the API. Never change it, and keep it unique among a platform's brokers.",
            id(),
            json!("gatehouse-kubernetes"),
        );
        let name = f.defaulted(
            "name",
            "The name in the marketplace.",
            label(),
            json!("kubernetes"),
        );
        let description = f.defaulted(
            "description",
            "The description in the marketplace.",
            description(),
            json!("A dedicated Kubernetes cluster"),
        );
        let (shortest, longest) = Self::BINDING_LIFETIMES.into_inner();
        let binding_lifetime = f.defaulted(
            "binding_lifetime",
            "Lifetime of a binding that has no `expires` parameter. Unless you set it, the binding of an \
             application does not expire, because Cloud Foundry would not renew it.",
            duration().within(shortest, longest),
            json!("30d"),
        );
        // Every token has an expiry, so one that is far away stands for none.
        let application_binding_lifetime = match f.to_json()["binding_lifetime"].is_null() {
            true => Duration::from_hours(50 * 365 * 24),
            false => binding_lifetime?,
        };
        Some(Self {
            id: id?,
            name: name?,
            description: description?,
            binding_lifetime: binding_lifetime?,
            application_binding_lifetime,
        })
    }
}

impl Mapping for ServicePlan {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let name = f.required("name", "The name in the marketplace.", label());
        let id = f.optional(
            "id",
            "`plan_id` in the API. Never change it, and keep it unique among a platform's \
             brokers. Default: the name.",
            id(),
        );
        let description = f.required(
            "description",
            "The description in the marketplace.",
            description(),
        );
        let is_free = f.defaulted(
            "free",
            "`free` in the catalog. With `false`, a platform's quotas for paid plans apply.",
            Boolean,
            json!(true),
        );
        let topology = f.required(
            "topology",
            "`single`: one host with both roles. `clustered`: dedicated masters and workers.",
            Plan::kind(),
        );
        let masters = f.inherited(
            "masters",
            "Number of masters of a clustered plan: 1, 3 or 5.",
            number_choice(&[(1, 1), (3, 3), (5, 5)]),
            &json!(3),
        );
        let most = *Plan::Clustered.workers().end();
        let workers = f.inherited(
            "workers",
            "Number of workers of a clustered plan, unless the tenant chooses another.",
            integer(1..=most as u64),
            &json!(2),
        );
        let max_workers = f.inherited(
            "max_workers",
            "The most workers that a tenant may choose. If `workers` is higher than the default, that is the most.",
            integer(1..=most as u64),
            &json!(DEFAULT_MAX_WORKERS),
        );
        let master_size = f.inherited(
            "master_size",
            "Size of the masters of a clustered plan.",
            Size::kind(),
            &json!("small"),
        );
        let sizes = f.defaulted(
            "sizes",
            "The sizes that a tenant may choose for the workers or the single host. The first is \
             the default.",
            list(Size::kind()).of_length(1..=3),
            json!(["small"]),
        );
        let cluster = f.defaulted(
            "cluster",
            "Fields of cluster.yaml that replace those of the shared `cluster`, except `dns`, \
             `routers`, `registry`, `networks` and `runtime`. A cluster gets them when it is \
             created or updated.",
            TemplateKind::OfPlan,
            json!({}),
        );
        let (masters, workers, max_workers) = (masters?, workers?, max_workers?);
        let (topology, master_size) = (topology?, master_size?);
        let counts = match topology {
            Plan::Single => {
                let given = [
                    ("masters", masters.is_some()),
                    ("workers", workers.is_some()),
                    ("max_workers", max_workers.is_some()),
                    ("master_size", master_size.is_some()),
                ];
                for (field, _) in given.into_iter().filter(|it| it.1) {
                    let reason = InvalidValue::new("does not apply to the single topology");
                    f.refuse(field, reason.help("remove it"));
                }
                (1, 0, 0)
            }
            Plan::Clustered => {
                let workers = workers.map(|count| count as usize);
                let default_limit = workers.unwrap_or(0).max(DEFAULT_MAX_WORKERS);
                let max_workers = max_workers.map_or(default_limit, |it| it as usize);
                let workers = workers.unwrap_or(max_workers.min(2));
                if workers > max_workers {
                    f.refuse("workers", InvalidValue::new("is more than `max_workers`"));
                }
                (masters.unwrap_or(3), workers, max_workers)
            }
        };
        let name = name?;
        Some(Self {
            id: id?.unwrap_or_else(|| name.clone()),
            name,
            description: description?,
            is_free: is_free?,
            topology,
            masters: counts.0,
            workers: counts.1,
            max_workers: counts.2,
            master_size: master_size.unwrap_or(Size::Small),
            sizes: sizes?,
            cluster: cluster?,
        })
    }
}
