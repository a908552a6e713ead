//! The health of a cluster.

use std::collections::BTreeMap;

use broker::model::record::{Component, System};
use serde::Serialize;

use super::{Departures, Preview};
use crate::checks::health;
use crate::checks::verify::reach;
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::installers::{self, Report};
use crate::model::error::Error;
use crate::model::plan::{Seen, View, names};
use crate::model::problem::{Code, Owner, Problem, messages};
use crate::model::render;
use crate::model::state::ClusterState;
use crate::model::state::domains::Domain;
use crate::model::target::Remedy;
use crate::planning::preflight;
use crate::planning::survey::Wanted;

/// Options of [`status`].
#[derive(Clone, Debug, Default)]
pub struct StatusOptions {
    /// Also plan from the same facts, with these departures.
    pub plan: Option<Departures>,
    /// Also verify the routers' certificates for the API, against this PEM, which may be empty, and the system's CAs.
    pub router_ca: Option<String>,
}

/// The health of a cluster. It serializes to the output of `provisioner status --json`.
#[derive(Debug, Serialize)]
pub struct Status {
    /// Whether there are no [problems](Status::problems), be they the platform's or the tenant's.
    pub healthy: bool,
    /// The node of each host that runs pods, whether or not the host is reachable.
    #[serde(skip)]
    pub nodes: BTreeMap<String, NodeState>,
    /// What `apply` would do, if [`StatusOptions::plan`] asked for it. It does not affect `healthy`.
    #[serde(skip)]
    pub pending: Option<Preview>,
    /// What the operator should know, such as a protection that is off. It does not affect `healthy`.
    pub notices: Vec<String>,
    /// The third-party components that it uses, as its bundle has them.
    pub components: BTreeMap<String, Component>,
    /// Whether there are no [problems of the platform](Status::platform_problems).
    pub platform_healthy: bool,
    /// Mistakes in the tenant's own objects, in the form of [`Status::problems`].
    pub tenant_problems: Vec<String>,
    /// Every problem. Those with domains, webhooks and OIDC do not affect `healthy`.
    pub problems: Vec<Problem>,
    /// The hosts that could not be inspected.
    #[serde(skip)]
    pub unreachable: Vec<String>,
    #[serde(skip)]
    pub(crate) cluster: ClusterState,
    pub(crate) routers: reach::Report,
    pub(crate) etcd: health::etcd::Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) backups: Option<health::backups::Report>,
    pub(crate) volumes: crate::volumes::checks::Report,
    pub(crate) hosts: Vec<HostStatus>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) domains: Vec<Domain>,
    pub(crate) isolation: health::isolation::Report,
    pub(crate) network: Checked,
    pub(crate) addons: Checked,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) routes: Option<Checked>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ingress: Option<Checked>,
    /// The enabled add-ons that have their own installer, by name.
    #[serde(flatten)]
    pub(crate) installed: BTreeMap<&'static str, Report>,
}

impl Status {
    /// Every problem, as one line that starts with its host or subject.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        self.of_sections().iter().map(Problem::to_string).collect()
    }

    /// The problems that are not the tenant's.
    #[must_use]
    pub fn platform_problems(&self) -> Vec<String> {
        self.lines(Owner::Operator)
    }

    fn lines(&self, owner: Owner) -> Vec<String> {
        let owned = self.problems.iter().filter(|it| it.owner == owner);
        owned.map(Problem::to_string).collect()
    }

    fn of_sections(&self) -> Vec<Problem> {
        let hosts = self
            .hosts
            .iter()
            .map(|it| (it.name.as_str(), Some(&it.problems)));
        let subjects = hosts.chain([
            ("etcd", Some(&self.etcd.problems)),
            ("backups", self.backups.as_ref().map(|it| &it.problems)),
            ("volumes", Some(&self.volumes.problems)),
            ("pod network", Some(&self.network.problems)),
            ("add-ons", Some(&self.addons.problems)),
            ("routes", self.routes.as_ref().map(|it| &it.problems)),
            ("routers", Some(&self.routers.problems)),
            ("ingress", self.ingress.as_ref().map(|it| &it.problems)),
        ]);
        let subjects = subjects.chain(
            self.installed
                .iter()
                .map(|(name, it)| (*name, Some(&it.problems))),
        );
        subjects
            .flat_map(|(subject, problems)| problems.into_iter().flatten().map(|it| it.on(subject)))
            .collect()
    }

    /// The days until the first certificate expires, among those that were reported.
    #[must_use]
    pub fn certificate_days(&self) -> Option<i64> {
        let hosts = self.hosts.iter().filter_map(|it| it.certificate_days);
        hosts
            .chain(self.installed.values().filter_map(|it| it.issuer_days))
            .min()
    }
}

/// A worker's node, according to the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It is Ready.
    Ready,
    /// It is NotReady, or not registered.
    NotReady,
    /// No API server responds.
    Unknown,
}

#[derive(Debug, Serialize)]
pub(crate) struct Checked {
    #[serde(serialize_with = "messages")]
    pub(crate) problems: Vec<Problem>,
}

#[derive(Debug, Serialize)]
pub(crate) struct HostStatus {
    pub(crate) name: String,
    pub(crate) role: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "messages")]
    pub(crate) problems: Vec<Problem>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) components: BTreeMap<&'static str, String>,
    /// Days until the first of its certificates ends.
    pub(crate) certificate_days: Option<i64>,
    pub(crate) cpus: u32,
    pub(crate) memory_bytes: u64,
    pub(crate) free_bytes: u64,
    pub(crate) system: Option<System>,
}

/// Checks hosts, components, etcd, backups, the pod network, add-ons, routes and routers. Changes nothing and takes no lock.
///
/// # Errors
/// If the route registry cannot be reached, or a master fails while it is inspected. An unreachable host is only a problem in
/// the result.
pub fn status(
    wanted: &Wanted,
    options: &StatusOptions,
    environment: &Environment<'_>,
) -> Result<Status, Error> {
    status_with(wanted, options, environment, |_, _| ()).map(|(status, ())| status)
}

/// The same as [`status`]. `inspect` can read more over the same connections.
pub(crate) fn status_with<T>(
    wanted: &Wanted,
    options: &StatusOptions,
    environment: &Environment<'_>,
    inspect: impl FnOnce(&Site<'_>, &View<'_>) -> T,
) -> Result<(Status, T), Error> {
    let (site, mut unreachable) = Site::reach(&wanted.spec, Some(&wanted.bundle), environment)?;
    let found = options
        .plan
        .clone()
        .unwrap_or_default()
        .look(wanted, &site)?;
    unreachable.extend(site.skipped());
    let view = wanted.view(&found);
    let mut cluster = view.part.cluster().cloned().unwrap_or_default();
    cluster.backup = options.plan.as_ref().and_then(|it| it.backup.clone());
    let mut hosts = of_hosts(&view, &unreachable);
    let (mut runtimes, mut notices) = (health::runtime::check(&site, &view), Vec::new());
    for host in &mut hosts {
        if let Some(found) = runtimes.remove(&host.name) {
            host.problems.extend(found.problem);
            notices.extend(found.notice);
        }
    }
    let components = health::versions::of(&view);
    notices.extend(components.values().filter_map(|it| it.advisory.clone()));
    let etcd = health::etcd::Report::of(&view);
    let backups = health::backups::Report::of(&site, &view);
    let pings = health::api_master(&view).and_then(|it| health::network::problems(&site, it));
    let network = Checked {
        problems: health::found(Code::PodNetwork, Owner::Operator, pings),
    };
    let ingress = (!view.stack.ingress.is_empty()).then(|| {
        let rejected =
            health::api_master(&view).and_then(|it| health::ingresses::problems(&site, it, &view));
        Checked {
            problems: health::found(Code::Ingress, Owner::Tenant, rejected),
        }
    });
    let canary_owner = Owner::tenant_if(health::addons::has_tenant_edited_ingress(&view));
    let canary = health::canary::problems(&site, &view, &cluster);
    let canary = health::found(Code::Addon, canary_owner, canary);
    let addons = Checked {
        problems: [health::addons::problems(&view), canary].concat(),
    };
    let edge = site
        .edge
        .as_ref()
        .filter(|_| view.spec.components.registrar);
    let ingress_owner = Owner::tenant_if(health::addons::has_tenant_broken_ingress(&view));
    let routes = edge.map(|edge| {
        let mut problems =
            health::or_unchecked(health::routes::problems(&site, edge, ingress_owner));
        let mutual_tls = health::mutual_tls::problems(&site, &view, &cluster);
        problems.extend(health::found(Code::MutualTls, ingress_owner, mutual_tls));
        Checked { problems }
    });
    let installed = installers::enabled(view.spec, view.stack)
        .map(|it| (it.name(), (it.status)(&site, &view)))
        .collect();
    let node_state = |name: &String| match view.cluster.node(name) {
        Some(node) if node.ready => NodeState::Ready,
        None if view.cluster.nodes.is_none() => NodeState::Unknown,
        _ => NodeState::NotReady,
    };
    let workers = wanted.spec.hosts().filter(|(role, _)| role.is_worker());
    let mut status = Status {
        healthy: false,
        nodes: workers
            .map(|(_, it)| (it.name.clone(), node_state(&it.name)))
            .collect(),
        pending: options
            .plan
            .as_ref()
            .map(|it| Preview::of(wanted, &found, it, &unreachable)),
        notices,
        components,
        platform_healthy: false,
        tenant_problems: Vec::new(),
        problems: Vec::new(),
        unreachable: unreachable.into_keys().collect(),
        cluster: view.cluster.clone(),
        routers: reach::Report::of(
            view.spec,
            options.router_ca.as_deref(),
            ingress_owner,
            environment,
        ),
        etcd,
        backups,
        volumes: crate::volumes::checks::Report::of(&view, &cluster),
        hosts,
        domains: health::domains::checked(&site, &view, &found.domains),
        isolation: health::isolation::Report::of(&view),
        network,
        addons,
        routes,
        ingress,
        installed,
    };
    status.notices.extend(preflight::host_notices(&view));
    status
        .notices
        .extend(health::mutual_tls::notices(&view, &cluster));
    status.notices.extend(view.spec.quorum_warning());
    status.notices.extend(health::network_policy::notice(&view));
    status.notices.extend(status.isolation.notices(&view));
    status.notices.extend_from_slice(&status.volumes.notices);
    status.notices.extend((!view.stack.has_storage()).then(|| {
        "claims get no volumes on demand, and backups have no volumes: use a bundle with restic"
            .to_owned()
    }));
    status.problems = status.of_sections();
    status.healthy = status.problems.is_empty();
    status.platform_healthy = status.platform_problems().is_empty();
    let domains = status.domains.iter().filter_map(Domain::message).collect();
    let mut of_tenant = vec![("domains", Code::Domain, Ok(domains))];
    if let Some(master) = &view.cluster.api_master {
        let webhooks = health::webhooks::problems(&site, master);
        let oidc = health::oidc::problems(&site, master, view.stack);
        of_tenant.extend([
            ("webhooks", Code::Webhook, webhooks),
            ("oidc", Code::Oidc, oidc),
        ]);
    }
    for (subject, code, messages) in of_tenant {
        // The tenant's objects can also keep these checks from running.
        for problem in health::found(code, Owner::Tenant, messages) {
            status
                .problems
                .push(problem.on(subject).owned_by(Owner::Tenant));
        }
    }
    status.tenant_problems = status.lines(Owner::Tenant);
    Ok((status, inspect(&site, &view)))
}

/// `unreachable`: the hosts that were not inspected, with the reasons.
pub(crate) fn of_hosts(view: &View<'_>, unreachable: &BTreeMap<String, String>) -> Vec<HostStatus> {
    let mut hosts: Vec<HostStatus> = view.hosts.iter().map(|seen| of_host(view, seen)).collect();
    for (role, host) in view.spec.hosts() {
        if let Some(reason) = unreachable.get(&host.name) {
            hosts.push(HostStatus {
                name: host.name.clone(),
                role: role.as_str(),
                problems: vec![Code::HostUnreachable.problem(format!("unreachable: {reason}"))],
                components: BTreeMap::new(),
                certificate_days: None,
                cpus: 0,
                memory_bytes: 0,
                free_bytes: 0,
                system: None,
            });
        }
    }
    hosts
}

fn of_host(view: &View<'_>, seen: &Seen<'_>) -> HostStatus {
    let mut problems = Vec::new();
    let mut components = BTreeMap::new();
    for component in render::components(&view.context(seen)) {
        let Some(unit) = component.unit else { continue };
        let state = seen.facts.units.get(unit);
        let state = state.map_or("missing", |unit| unit.state.as_str());
        if state != "active" {
            let name = names::standard(component.name);
            let problem = Code::Component.problem(format!("{name} is {state}"));
            problems.push(problem.with_remedy(&view.target, Remedy::Apply));
        }
        components.insert(component.name, state.to_owned());
    }
    problems.extend(health::network::sysctl_problems(view, seen));
    problems.extend(health::isolation::problems(view, seen));
    problems.extend(health::network_policy::problem(view, seen));
    if view.runs_pods(seen.role) {
        match view.cluster.node(&seen.host.name) {
            Some(node) if node.vacated => {
                problems.push(
                    Code::Node
                        .problem("the node is cordoned by an unfinished drain")
                        .with_remedy(&view.target, Remedy::Apply),
                );
            }
            Some(node) if node.ready => {}
            Some(_) => problems.push(Code::Node.problem("the node is NotReady")),
            None if view.cluster.nodes.is_none() => {
                problems.push(
                    Code::ApiUnavailable
                        .problem("the node's state is unknown: no API server responds"),
                );
            }
            None => problems.push(Code::Node.problem("the node is not registered in Kubernetes")),
        }
    }
    let ends = seen.facts.certificates.values().map(|it| it.not_after);
    let end = ends.min();
    let certificate_days = end.map(|end| (end - view.known.now) / 86_400);
    if let Some(days) = certificate_days
        && days < health::SOON_DAYS
    {
        let state = match end.is_some_and(|it| it <= view.known.now) {
            true => "has expired".to_owned(),
            false => format!("expires in {days} days"),
        };
        let problem = Code::CertificateExpiry.problem(format!("a certificate {state}"));
        problems.push(problem.with_remedy(&view.target, Remedy::Apply));
    }
    let machine = &seen.facts.machine;
    HostStatus {
        name: seen.host.name.clone(),
        role: seen.role.as_str(),
        problems,
        components,
        certificate_days,
        cpus: machine.cpus,
        memory_bytes: machine.memory_bytes,
        free_bytes: machine.free_bytes,
        system: Some(System::new(
            &machine.system,
            &machine.kernel,
            machine.needs_reboot,
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_standard_and_the_old_keys() {
        let down = Code::Addon.problem("down").owned_by(Owner::Tenant);
        let status = Status {
            problems: vec![down.on("linkerd")],
            domains: Vec::new(),
            healthy: true,
            nodes: BTreeMap::new(),
            pending: None,
            platform_healthy: true,
            tenant_problems: vec!["linkerd: down".to_owned()],
            unreachable: Vec::new(),
            cluster: ClusterState::parse(&[]),
            routers: reach::Report::default(),
            notices: Vec::new(),
            components: BTreeMap::new(),
            etcd: health::etcd::Report {
                voters: 3,
                answering: 2,
                tolerates: 0,
                alarms: None,
                databases: Vec::new(),
                problems: Vec::new(),
            },
            backups: None,
            volumes: crate::volumes::checks::Report::default(),
            hosts: Vec::new(),
            isolation: health::isolation::Report::default(),
            network: Checked {
                problems: Vec::new(),
            },
            addons: Checked {
                problems: Vec::new(),
            },
            routes: None,
            ingress: None,
            installed: [(
                "linkerd",
                Report {
                    version: "edge".to_owned(),
                    problems: vec![down],
                    issuer_days: Some(9),
                },
            )]
            .into(),
        };
        assert_eq!(status.problems(), ["linkerd: down"]);
        assert_eq!(status.platform_problems(), [""; 0]);
        assert_eq!(status.certificate_days(), Some(9));
        let json = serde_json::to_value(status).unwrap();
        assert_eq!(json["linkerd"]["issuer_days"], 9);
        assert_eq!(json["linkerd"]["problems"][0], "down");
        assert_eq!(json["problems"][0]["code"], "addon");
        assert_eq!(json["problems"][0]["owner"], "tenant");
        assert_eq!(json["healthy"], true);
        assert_eq!(json["etcd"]["responding"], 2);
    }
}
