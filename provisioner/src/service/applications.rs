//! What a tenant runs in its cluster, for the console. Nothing here affects the cluster's health.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use broker::model::record::NodeUsage;
use config::cluster::Gateway;
use config::net::HostName;
use serde_json::Value;
use tenant_api::{Applications, PublicPort, ResourceUsage, UnreadyWorkload};

use crate::host::site::Site;
use crate::model::kube::{self, Pod, Replicas, Summary, Warning};
use crate::model::plan::View;
use crate::model::render::ingress::canary;

/// Reads everything but the volumes.
pub(super) fn read(site: &Site<'_>, master: &str) -> Result<Applications> {
    let api = site.kube().on(master);
    let mut hosts = Vec::new();
    for ingress in api.list(&kube::values(
        "ingresses.networking.k8s.io",
        &["spec", "rules"],
    ))? {
        hosts.extend(
            items(&ingress)
                .into_iter()
                .map(|mut rule| rule["host"].take()),
        );
    }
    if site.spec.gateway != Gateway::Off {
        // The tenant's own controller may not use the Gateway API.
        let routes = api.list(&kube::values(
            "httproutes.gateway.networking.k8s.io",
            &["spec", "hostnames"],
        ));
        hosts.extend(routes.iter().flatten().flat_map(items));
    }
    let services = api.list(&kube::values(
        "services",
        &["status", "loadBalancer", "ingress"],
    ))?;
    let mut unready = Unready::of(api.list(&kube::replicas())?, api.list(&kube::pods())?);
    if !unready.is_empty() {
        unready.add_warnings(api.list(&kube::warnings()).unwrap_or_default());
    }
    let names = hosts
        .iter()
        .filter(|it| **it != canary::HOST)
        .filter_map(|it| HostName::parse(it.as_str()?).ok());
    let urls = BTreeSet::from_iter(names.map(|it| format!("https://{it}/")));
    Ok(Applications {
        urls: urls.into_iter().collect(),
        ports: services.iter().flat_map(public_ports).collect(),
        unready: unready.into_list(),
        ..Applications::default()
    })
}

pub(super) fn usage(view: &View<'_>) -> BTreeMap<String, NodeUsage> {
    let mut all = BTreeMap::new();
    for seen in &view.hosts {
        let machine = &seen.facts.machine;
        let Some(load) = machine.load else {
            continue;
        };
        let usage = NodeUsage {
            busy_ticks: load.busy_ticks,
            total_ticks: load.total_ticks,
            resources: ResourceUsage {
                cpus: machine.cpus,
                // The broker computes it from the ticks.
                cpu_percent: 0,
                memory_bytes: machine.memory_bytes,
                memory_used_bytes: machine
                    .memory_bytes
                    .saturating_sub(load.available_memory_bytes),
                disk_bytes: load.disk_bytes,
                disk_used_bytes: load.disk_bytes.saturating_sub(machine.free_bytes),
            },
        };
        all.insert(seen.host.name.clone(), usage);
    }
    all
}

/// The items of a row whose value is a JSON list.
fn items(row: &Summary) -> Vec<Value> {
    serde_json::from_str(&row.value).unwrap_or_default()
}

fn public_ports(service: &Summary) -> Vec<PublicPort> {
    let mut ports = Vec::new();
    for entry in items(service) {
        let Some(host) = entry["hostname"].as_str() else {
            continue;
        };
        let listed = entry["ports"].as_array().into_iter().flatten();
        ports.extend(
            listed
                .filter(|it| it["error"].is_null())
                .map(|it| PublicPort {
                    service: format!("{}/{}", service.namespace, service.name),
                    address: format!("{host}:{}", it["port"]),
                }),
        );
    }
    ports
}

/// All workloads, and the unready pods that belong to none, by namespace and name.
struct Unready(BTreeMap<(String, String), UnreadyWorkload>);

impl Unready {
    fn of(workloads: Vec<Replicas>, pods: Vec<Pod>) -> Self {
        let mut all = Self(BTreeMap::new());
        for Replicas {
            kind,
            namespace,
            name,
            wanted,
            ready,
        } in workloads
        {
            all.insert(UnreadyWorkload {
                kind,
                namespace,
                name,
                wanted,
                ready,
                ..UnreadyWorkload::default()
            });
        }
        let is_waiting = |it: &Pod| !it.is_ready && !it.is_finished && !it.is_terminating;
        for pod in pods.into_iter().filter(is_waiting) {
            let reason = pod
                .waiting_reason
                .or(pod.is_unschedulable.then(|| "Unschedulable".to_owned()));
            let has_workload =
                ["ReplicaSet", "StatefulSet", "DaemonSet"].contains(&&*pod.controller_kind);
            match all
                .owner(&pod.namespace, &pod.name)
                .filter(|_| has_workload)
            {
                Some(workload) if workload.reason.is_some() => {}
                Some(workload) => {
                    workload.pod = Some(pod.name);
                    workload.reason = reason;
                }
                None => all.insert(UnreadyWorkload {
                    kind: "Pod".to_owned(),
                    namespace: pod.namespace,
                    pod: Some(pod.name.clone()),
                    name: pod.name,
                    wanted: 1,
                    reason,
                    ..UnreadyWorkload::default()
                }),
            }
        }
        all
    }

    /// Of two kinds with one name, the one that is not ready stays.
    fn insert(&mut self, workload: UnreadyWorkload) {
        let key = (workload.namespace.clone(), workload.name.clone());
        if !self.0.get(&key).is_some_and(is_unready) {
            self.0.insert(key, workload);
        }
    }

    /// Kubernetes names a workload's ReplicaSets and pods by adding suffixes to its name. The longest match is the owner.
    fn owner(&mut self, namespace: &str, object: &str) -> Option<&mut UnreadyWorkload> {
        let names = std::iter::successors(Some(object), |name| Some(name.rsplit_once('-')?.0));
        let mut keys = names.map(|name| (namespace.to_owned(), name.to_owned()));
        let key = keys.find(|key| self.0.contains_key(key))?;
        self.0.get_mut(&key)
    }

    fn add_warnings(&mut self, mut warnings: Vec<Warning>) {
        /// More than the broker keeps.
        const MAX_EVENTS: usize = 5;
        warnings.sort_by_key(|it| Reverse(it.order));
        for warning in warnings {
            let text = format!("{}: {}", warning.reason, warning.message);
            let owner = self.owner(&warning.namespace, &warning.name);
            if let Some(workload) =
                owner.filter(|it| it.events.len() < MAX_EVENTS && !it.events.contains(&text))
            {
                workload.events.push(text);
            }
        }
    }

    fn is_empty(&self) -> bool {
        !self.0.values().any(is_unready)
    }

    fn into_list(self) -> Vec<UnreadyWorkload> {
        self.0.into_values().filter(is_unready).collect()
    }
}

/// A rollout whose new pod crashes still has all its old pods ready.
fn is_unready(workload: &UnreadyWorkload) -> bool {
    workload.ready < workload.wanted || workload.pod.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_and_warnings_go_to_the_workload_with_the_longest_name() {
        let workloads = kube::replicas().parse(
            "Deployment	shop	web	2	2
Deployment	shop	web-api	1	1
StatefulSet	shop	db	1	
Deployment	lab	web-api	0	
",
        );
        let pod = |name: &str, controller: &str| Pod {
            namespace: "shop".to_owned(),
            name: name.to_owned(),
            controller_kind: controller.to_owned(),
            waiting_reason: Some("CrashLoopBackOff".to_owned()),
            ..Pod::default()
        };
        let mut unready = Unready::of(
            workloads.unwrap(),
            vec![pod("web-api-5d8-x7k", "ReplicaSet"), pod("web-debug", "")],
        );
        let warnings = "shop	web-api-5d8-x7k	9	BackOff	new
shop	web-api-5d8	10	FailedCreate	newer
shop	web-1-a	3	Old	gone
lab	db-0	4	Other	namespace
";
        unready.add_warnings(kube::warnings().parse(warnings).unwrap());
        let found = unready
            .into_list()
            .into_iter()
            .map(|it| format!("{} {} {:?} {:?}", it.kind, it.name, it.reason, it.events));
        assert_eq!(
            Vec::from_iter(found),
            [
                "StatefulSet db None []",
                r#"Deployment web-api Some("CrashLoopBackOff") ["FailedCreate: newer", "BackOff: new"]"#,
                r#"Pod web-debug Some("CrashLoopBackOff") []"#,
            ]
        );
    }
}
