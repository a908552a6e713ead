//! `provisioner status`: how a cluster is.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context as _, Result};
use clap::Args;
use daemon::output;
use serde::{Serialize, Serializer};

use super::{ClusterArgs, FAILED, OK};
use crate::execute::Site;
use crate::phases;
use crate::phases::nodes::{self, Node};
use crate::plan::{Seen, View, names};
use crate::survey::Wanted;
use crate::{health, render, untrusted};

/// A certificate that ends sooner is told of.
const SOON_DAYS: i64 = 30;

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct Status {
    #[serde(flatten, serialize_with = "health_keys")]
    well: bool,
    etcd: health::etcd::Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    backups: Option<health::backups::Report>,
    hosts: Vec<HostStatus>,
    network: Checked,
    addons: Checked,
    #[serde(skip_serializing_if = "Option::is_none")]
    routes: Option<Checked>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ingress: Option<Checked>,
    #[serde(skip_serializing_if = "Option::is_none")]
    linkerd: Option<Mesh>,
}

/// `well` is the key of earlier releases.
fn health_keys<S: Serializer>(healthy: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map([("healthy", healthy), ("well", healthy)])
}

#[derive(Debug, Serialize)]
struct Checked {
    problems: Vec<String>,
}

impl Checked {
    fn of(found: Result<Vec<String>>) -> Self {
        Self {
            problems: found.unwrap_or_else(|error| vec![format!("not checked: {error:#}")]),
        }
    }
}

#[derive(Debug, Serialize)]
struct Mesh {
    version: String,
    problems: Vec<String>,
    /// Days until the certificate ends that signs those of the proxies.
    issuer_days: Option<i64>,
}

#[derive(Debug, Serialize)]
struct HostStatus {
    name: String,
    role: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    components: BTreeMap<&'static str, String>,
    /// Days until the first of its certificates ends.
    certificate_days: Option<i64>,
    cpus: u32,
    memory_bytes: u64,
    free_bytes: u64,
}

pub(super) fn run(args: &StatusArgs) -> Result<u8> {
    let wanted = Wanted::read(&args.cluster.spec.file, args.cluster.bundle.as_deref())?;
    let environment = args.cluster.spec.environment()?;
    let (site, mut unreachable) = Site::reach(&wanted.spec, Some(&wanted.bundle), &environment)?;
    let found = wanted.look(&site)?;
    unreachable.extend(site.skipped());
    let view = wanted.view(&found);
    let nodes = nodes::nodes(&view);
    let mut hosts: Vec<HostStatus> = view
        .hosts
        .iter()
        .map(|seen| of_host(&view, seen, &nodes))
        .collect();
    for (role, host) in wanted.spec.hosts() {
        if let Some(reason) = unreachable.get(&host.name) {
            hosts.push(HostStatus {
                name: host.name.clone(),
                role: role.as_str(),
                problems: vec![format!("unreachable: {reason}")],
                components: BTreeMap::new(),
                certificate_days: None,
                cpus: 0,
                memory_bytes: 0,
                free_bytes: 0,
            });
        }
    }
    let etcd = health::etcd::Report::of(&view);
    let backups = health::backups::Report::of(&site, &view);
    let network = check(&view, |master| health::network::problems(&site, master));
    let ingress = (!view.stack.ingress.is_empty()).then(|| {
        check(&view, |master| {
            health::ingresses::problems(&site, master, &view)
        })
    });
    let addons = Checked {
        problems: health::addons::problems(&view),
    };
    let edge = site
        .edge
        .as_ref()
        .filter(|_| view.spec.components.registrar);
    let routes = edge.map(|edge| {
        Checked::of(health::routes::problems(
            &environment.cancel,
            edge,
            view.spec,
        ))
    });
    let linkerd = view.spec.components.linkerd.then(|| mesh(&site, &view));
    let status = Status {
        well: hosts.iter().all(|host| host.problems.is_empty())
            && etcd.problems.is_empty()
            && backups.iter().all(|it| it.problems.is_empty())
            && network.problems.is_empty()
            && addons.problems.is_empty()
            && routes.iter().all(|it| it.problems.is_empty())
            && ingress.iter().all(|it| it.problems.is_empty())
            && linkerd.iter().all(|it| it.problems.is_empty()),
        etcd,
        backups,
        hosts,
        network,
        addons,
        routes,
        ingress,
        linkerd,
    };
    let text = match args.json {
        true => serde_json::to_string_pretty(&status)? + "\n",
        false => for_people(&status),
    };
    output::print(&text)?;
    Ok(if status.well { OK } else { FAILED })
}

fn of_host(view: &View<'_>, seen: &Seen<'_>, nodes: &BTreeMap<String, Node>) -> HostStatus {
    let mut problems = Vec::new();
    let mut components = BTreeMap::new();
    for component in render::components(&view.context(seen)) {
        let Some(unit) = component.unit else { continue };
        let state = seen.facts.units.get(unit);
        let state = state.map_or("missing", |unit| unit.state.as_str());
        if state != "active" {
            problems.push(format!("{} is {state}", names::standard(component.name)));
        }
        components.insert(component.name, state.to_owned());
    }
    if seen.role.is_worker() {
        match nodes.get(&seen.host.name) {
            Some(node) if node.vacated => {
                problems.push(
                    "the node is cordoned by an unfinished drain: run `provisioner apply`"
                        .to_owned(),
                );
            }
            Some(node) if node.ready => {}
            Some(_) => problems.push("the node is NotReady".to_owned()),
            None if !nodes::are_known(view) => {
                problems.push("the node's state is unknown: no API server responds".to_owned());
            }
            None => problems.push("the node is not registered in Kubernetes".to_owned()),
        }
    }
    let ends = seen.facts.certificates.values().map(|it| it.not_after);
    let certificate_days = ends.min().map(|end| (end - view.known.now) / 86_400);
    if let Some(days) = certificate_days
        && days < SOON_DAYS
    {
        problems.push(format!(
            "a certificate expires in {days} days: run `provisioner apply` to renew it"
        ));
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
    }
}

/// Runs a check on a master whose API server answers. A check that cannot run has not passed.
fn check(view: &View<'_>, problems: impl FnOnce(&str) -> Result<Vec<String>>) -> Checked {
    let master = view.masters().find(|it| it.facts.answer("nodes").is_some());
    let master = master.context("no API server responds");
    Checked::of(master.and_then(|it| problems(&it.host.name)))
}

fn mesh(site: &Site<'_>, view: &View<'_>) -> Mesh {
    let mut problems = match phases::mesh::not_ready(view) {
        Some(names) => names
            .iter()
            .map(|it| format!("{it} has pods that are not ready"))
            .chain(
                phases::mesh::missing(view)
                    .iter()
                    .map(|it| format!("{it} is missing: run `provisioner apply`")),
            )
            .chain(check(view, |master| health::mesh::problems(site, master)).problems)
            .collect(),
        None => vec!["state unknown: no API server responds".to_owned()],
    };
    let end = phases::mesh::issuer_end(view);
    let issuer_days = end.map(|end| (end - view.known.now) / 86_400);
    if issuer_days.is_some_and(|days| days < SOON_DAYS) {
        problems.push(
            "the issuer certificate expires soon: run `provisioner apply` to renew it".to_owned(),
        );
    }
    Mesh {
        version: view
            .stack
            .versions
            .get("linkerd")
            .cloned()
            .unwrap_or_default(),
        problems,
        issuer_days,
    }
}

fn for_people(status: &Status) -> String {
    let mut text = String::new();
    let gib = |bytes: u64| bytes >> 30;
    for host in &status.hosts {
        let up = host.components.values().filter(|it| *it == "active");
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "{:16} {:7} {:2}/{:2} components  {:3} CPUs  {:3} GiB  {:4} GiB free  certificates {} days",
            host.name,
            host.role,
            up.count(),
            host.components.len(),
            host.cpus,
            gib(host.memory_bytes),
            gib(host.free_bytes),
            host.certificate_days
                .map_or("-".to_owned(), |days| days.to_string()),
        );
        indented(&mut text, &host.problems);
    }
    let etcd = &status.etcd;
    section(&mut text, "etcd", &etcd.summary(), &etcd.details());
    if let Some(backups) = &status.backups {
        section(&mut text, "backups", &backups.summary(), &backups.problems);
    }
    let checks = [
        (
            "pod network",
            Some(&status.network),
            "every host reaches the pods of every worker",
        ),
        ("add-ons", Some(&status.addons), "complete and running"),
        (
            "routes",
            status.routes.as_ref(),
            "every host announces its routes",
        ),
        ("ingress", status.ingress.as_ref(), "no Ingress is rejected"),
    ];
    for (name, checked, healthy) in checks {
        let Some(Checked { problems }) = checked else {
            continue;
        };
        let summary = if problems.is_empty() {
            healthy
        } else {
            "unhealthy"
        };
        section(&mut text, name, summary, problems);
    }
    if let Some(mesh) = &status.linkerd {
        let days = mesh.issuer_days;
        let days = days.map_or("-".to_owned(), |days| days.to_string());
        let _ = writeln!(
            text,
            "linkerd          {}  certificates {days} days",
            mesh.version
        );
        indented(&mut text, &mesh.problems);
    }
    text
}

fn section(text: &mut String, name: &str, summary: &str, details: &[String]) {
    let _ = writeln!(text, "{name:16} {summary}");
    indented(text, details);
}

fn indented(text: &mut String, lines: &[String]) {
    for line in lines {
        let _ = writeln!(text, "{:16}   {}", "", untrusted::line(line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_standard_and_the_old_keys() {
        let status = Status {
            well: true,
            etcd: health::etcd::Report {
                voters: 3,
                answering: 2,
                tolerates: 0,
                alarms: None,
                databases: Vec::new(),
                problems: Vec::new(),
            },
            backups: None,
            hosts: Vec::new(),
            network: Checked::of(Ok(Vec::new())),
            addons: Checked::of(Ok(Vec::new())),
            routes: None,
            ingress: None,
            linkerd: None,
        };
        let json = serde_json::to_value(status).unwrap();
        assert_eq!(json["healthy"], true);
        assert_eq!(json["well"], true);
        assert_eq!(json["etcd"]["responding"], 2);
        assert_eq!(json["etcd"]["answering"], 2);
    }
}
