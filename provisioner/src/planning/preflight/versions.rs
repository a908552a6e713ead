//! What keeps a running cluster from the versions that the file and the bundle say.

use agent::facts::FileFact;
use agent::layout;
use agent::release::{GatehouseRelease, PREVIOUS_VERSION};
use config::cluster::{Gateway, IngressController};

use super::Problem;
use crate::model::plan::View;
use crate::model::problem::Code;
use crate::model::stack::{components, ingress, steps};
use crate::phases::record;

/// Since this minor release control groups of version 1 are a thing of the past for Kubernetes.
const WITHOUT_CGROUP_V1: u16 = 35;
/// The newest minor release whose flags and removals the rendered configuration was checked against.
const NEWEST_CHECKED: u16 = 37;

pub(super) fn problems(view: &View<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let wanted = view.spec.version;
    let reached = record::reached(view);
    if let Some(reason) = reached.and_then(|it| steps::kubernetes(it, wanted.minor)) {
        problems.push(Code::UpgradePath.at(
            "cluster.yaml",
            true,
            format!("`version` is {wanted}: {reason}"),
        ));
    }
    if wanted.minor > NEWEST_CHECKED && view.runs_kubernetes() {
        let what = format!(
            "Kubernetes {wanted} is newer than 1.{NEWEST_CHECKED}, the newest version that this \
             provisioner knows: try it on a spare cluster first, or use a newer provisioner"
        );
        problems.push(Code::Version.at("cluster.yaml", false, what));
    }
    if let Some(version) = view.stack.versions.get("etcd")
        && !steps::etcd_restores(version)
    {
        // A cluster that already runs it has to stay manageable.
        let is_installed = view.masters().any(|seen| {
            let link = seen.facts.files.get(&layout::program("etcd"));
            let item = view.known.items.get("etcd").map(|it| layout::item(it));
            link.is_some() && link == item.map(FileFact::Link).as_ref()
        });
        let what = format!("etcd {version} cannot restore backups: use 3.5.33 or newer");
        problems.push(Code::Version.at("the bundle", !is_installed, what));
    }
    for (component, version) in components::among(&view.stack.versions) {
        let disruptive = component
            .faults(version)
            .into_iter()
            .filter(|(fault, _)| fault.is_disruptive);
        problems.extend(disruptive.map(|(_, what)| Code::Version.at("the bundle", false, what)));
    }
    let retired = IngressController::IngressNginx;
    if view.stack.ingress.contains(&retired) && wanted.minor > ingress::NEWEST_FOR_INGRESS_NGINX {
        let what = format!(
            "ingress-nginx does not support Kubernetes {wanted}: switch with `components: {{ingress: f5}}`"
        );
        problems.push(Code::Version.at("cluster.yaml", false, what));
    }
    if view.spec.gateway != Gateway::Off && view.stack.ingress.first() == Some(&retired) {
        let what =
            "`gateway` does not work with ingress-nginx: switch with `components: {ingress: f5}`";
        problems.push(Code::Configuration.at("cluster.yaml", true, what));
    }
    for seen in &view.hosts {
        let host = &seen.host.name;
        if seen.facts.machine.release == Some(GatehouseRelease::Unsupported) {
            let what = format!(
                "it runs a Gatehouse release older than {PREVIOUS_VERSION}, which this one cannot upgrade: install Gatehouse \
                 {PREVIOUS_VERSION}, and apply one of its bundles first; replace a worker instead if the masters are already upgraded"
            );
            problems.push(Code::Version.at(host, true, what));
        }
        let change = view
            .etcd_on(seen)
            .status
            .as_ref()
            .zip(view.stack.versions.get("etcd"));
        if let Some(reason) = change.and_then(|(from, to)| steps::etcd(&from.version, to)) {
            problems.push(Code::Version.at(host, true, format!("its etcd: {reason}")));
        }
        let is_old = view.runs_pods(seen.role) && seen.facts.machine.cgroups == 1;
        if is_old && wanted.minor >= WITHOUT_CGROUP_V1 && !view.spec.allow_cgroup_v1 {
            problems.push(Code::HostRequirement.at(
                host,
                true,
                format!(
                    "it uses cgroup v1, which Kubernetes {wanted} no longer supports: boot it \
                     with cgroup v2 (systemd.unified_cgroup_hierarchy=1), or set \
                     `allow_cgroup_v1: true`"
                ),
            ));
        }
    }
    problems
}
