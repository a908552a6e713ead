//! Every host stores the cluster's identity, and masters list its hosts, so that one that is taken out of `cluster.yaml` is
//! noticed. The list is no reason to connect anywhere: a tenant may be root on a master. See `inventory.rs`.

use std::collections::BTreeMap;

use agent::component::{Component, Content, File};
use agent::identity;
use agent::protocol::{NewFile, Source};
use anyhow::{Context as _, Result};
use config::cluster::{Runtime, Version};

use super::Phase;
use crate::host::site::Site;
use crate::model::plan::{Plan, Seen, View, ViewPart};
use crate::model::render;
use crate::model::state::records::{QUERY, Record, Records, path, remembered};

/// Among the fields that are kept: the release that all API servers have reached.
const VERSION: &str = "version";

/// A field of `cluster.yaml` that says something else than what the cluster was made with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Changed {
    /// The field: `networks.pods`.
    pub field: String,
    /// What the cluster was made with.
    pub was: String,
    /// What the file says.
    pub is: String,
}

/// Whether an earlier `apply` has begun to set up a host of this name.
#[must_use]
pub(crate) fn is_member(view: &View<'_>, host: &str) -> bool {
    remembered(&view.cluster.records).any(|it| it.name == host)
}

/// A master whose list of hosts cannot be read, and the list's path, unless another master has a good one.
#[must_use]
pub(crate) fn damaged<'a>(view: &View<'a>) -> Option<(&'a str, String)> {
    let master = view
        .masters()
        .find(|it| it.facts.files.contains_key(&path()) && it.facts.commands.contains_key(QUERY))?;
    view.cluster
        .records
        .is_empty()
        .then(|| (master.host.name.as_str(), path()))
}

/// What a running cluster cannot change: certificates, pods' and Services' addresses and data on its hosts rest on it.
fn kept(view: &View<'_>) -> BTreeMap<String, String> {
    let spec = view.spec;
    if !view.runs_kubernetes() {
        return [("name".to_owned(), spec.name.clone())].into();
    }
    let runtime = match view.stack.runtime {
        Runtime::Containerd => "containerd",
        Runtime::Docker => "docker",
    };
    [
        ("name", spec.name.clone()),
        ("runtime", runtime.to_owned()),
        ("networks.pods", spec.networks.pods.to_string()),
        ("networks.services", spec.networks.services.to_string()),
        ("dns.cluster_domain", spec.dns.cluster_domain.to_string()),
    ]
    .map(|(field, value)| (field.to_owned(), value))
    .into()
}

/// The minor release that all API servers have reached; while they are upgraded that is the older one. `None`: nobody knows.
#[must_use]
pub(crate) fn reached(view: &View<'_>) -> Option<u16> {
    // The records of edge hosts may have one too.
    if !view.runs_kubernetes() {
        return None;
    }
    let version = view
        .cluster
        .records
        .iter()
        .find_map(|it| it.kept.get(VERSION).cloned())?;
    version.split('.').nth(1)?.parse().ok()
}

fn release(view: &View<'_>) -> String {
    let Version { major, minor, .. } = view.spec.version;
    let runs = |seen: &Seen<'_>| Some(view.cluster.versions.get(&seen.host.name)?.minor);
    match reached(view) {
        Some(old) if !view.masters().all(|seen| runs(seen) == Some(minor)) => {
            format!("{major}.{old}")
        }
        _ => format!("{major}.{minor}"),
    }
}

/// Notes that the cluster is at an older release again, as after a restore.
///
/// # Errors
/// If a master's note cannot be replaced.
pub(crate) fn go_back(site: &Site<'_>, version: &str) -> Result<()> {
    for master in site.masters() {
        let Some(mut records) = read(site, master).transpose()? else {
            continue;
        };
        let release = version.rsplit_once('.').map_or(version, |(it, _)| it);
        records.kept.insert(VERSION.to_owned(), release.to_owned());
        write(
            site,
            master,
            path(),
            &serde_json::to_string_pretty(&records)?,
        )?;
    }
    Ok(())
}

/// Gives the masters their list of hosts after etcd has got new members in a restore.
///
/// Abandoned masters leave it at once, so that no node guard admits them any longer. If all masters are new, it says what the
/// workers have: without a list, `apply` would take the cluster for new, and stop at a worker that is down.
///
/// # Errors
/// If a master's list cannot be written.
pub(crate) fn adopt(site: &Site<'_>, view: &View<'_>) -> Result<()> {
    let has = |unit| view.workers().any(|seen| seen.facts.has_own(unit));
    let is_lost = |it: &Record| it.role.is_master() && view.abandoned.contains(&it.name);
    for master in site.masters() {
        let mut records = match read(site, master).transpose()? {
            Some(records) if view.leaving.iter().any(is_lost) => records,
            None if view.cluster.records.is_empty() && has(render::masters::UNIT) => Records {
                network_policy: has(render::network_policy::UNIT),
                ..records(view, &[])
            },
            _ => continue,
        };
        records
            .hosts
            .retain(|it| !(is_lost(it) && view.leaving.contains(it)));
        let text = serde_json::to_string_pretty(&records)?;
        write(site, master, path(), &text)?;
    }
    Ok(())
}

/// A master's list of hosts; `None` if the file cannot be read, and an error if it is damaged.
pub(crate) fn read(site: &Site<'_>, master: &str) -> Option<Result<Records>> {
    let text = site.run(master, &["cat", &path()], "").ok()?;
    Some(serde_json::from_str(&text).with_context(path))
}

/// Writes the file of a [`component`] at once.
pub(super) fn write(site: &Site<'_>, master: &str, path: String, text: &str) -> Result<()> {
    let file = NewFile {
        path,
        mode: 0o644,
        owner: None,
        source: Source::Text(format!("{text}\n")),
    };
    site.write(master, vec![file])
}

/// Fields that the file has changed although a running cluster keeps them.
#[must_use]
pub(crate) fn changed(view: &View<'_>) -> Vec<Changed> {
    let was = view.cluster.records.iter().find(|it| !it.kept.is_empty());
    let differs = |(field, is): (String, String)| {
        let was = was?.kept.get(&field)?.clone();
        (was != is).then_some(Changed { field, was, is })
    };
    kept(view).into_iter().filter_map(differs).collect()
}

/// Everybody who is or was there.
pub(crate) fn plan_arrivals(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let text = serde_json::to_string(&view.identity).expect("an identity is plain text");
    let name = match view.part {
        ViewPart::Platform(_) => "platform identity",
        ViewPart::Cluster(_) => "cluster identity",
    };
    let stored = component(name, identity::path(), &text);
    for seen in view.masters() {
        plan.component(phase, view, seen, stored.clone());
    }
    let besides = [&view.leaving[..], &view.moving].concat();
    note(phase, view, plan, &besides);
    // After the masters, whose ID a later run adopts.
    let first = plan.steps.len();
    for seen in view.hosts.iter().filter(|it| !it.role.is_master()) {
        plan.component(phase, view, seen, stored.clone());
    }
    for step in &mut plan.steps[first..] {
        step.turn = 1;
    }
}

/// Only who stays. `after`: the view once the others have gone.
pub(super) fn plan_departures(phase: Phase, after: &View<'_>, plan: &mut Plan) {
    note(phase, after, plan, &after.moving);
}

fn note(phase: Phase, view: &View<'_>, plan: &mut Plan, besides: &[Record]) {
    let text = list(view, besides);
    for seen in view.masters() {
        plan.component(phase, view, seen, component("list of hosts", path(), &text));
    }
}

/// What masters note: the hosts of the file and those besides.
pub(crate) fn list(view: &View<'_>, besides: &[Record]) -> String {
    serde_json::to_string_pretty(&records(view, besides)).expect("records are plain values")
}

fn records(view: &View<'_>, besides: &[Record]) -> Records {
    let mut hosts = Record::all(view.spec);
    hosts.extend(besides.iter().cloned());
    hosts.sort();
    let mut kept = kept(view);
    if view.runs_kubernetes() {
        kept.insert(VERSION.to_owned(), release(view));
    }
    Records {
        hosts,
        kept,
        isolation: Some(view.isolation),
        network_policy: view.stack.network_policy,
        domains: view
            .stack
            .domains
            .iter()
            .chain(view.former_domains())
            .cloned()
            .collect(),
    }
}

pub(super) fn component(name: &'static str, path: String, text: &str) -> Component {
    Component {
        files: vec![File {
            path,
            mode: 0o644,
            owner: None,
            content: Content::Text(format!("{text}\n")),
            live: true,
        }],
        ..render::empty(name)
    }
}
