//! Whether every host reaches pods on other workers. It pings the cluster's own DNS and ingress pods and creates nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use agent::protocol::{Answer, Reach, Request};
use anyhow::{Result, bail, ensure};
use config::cluster::{ClusterSpec, NetworkBackend};
use config::net::IpRange;

use crate::host::site::Site;
use crate::model::kube::{self, Pod};
use crate::model::plan::{Seen, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::{self, ingress, wireguard};
use crate::model::target::Remedy;
use crate::model::untrusted;

/// How long flannel and pods may take to settle after a change.
const SETTLE: Duration = Duration::from_secs(20);
/// A worker counts as reached if one of its pods answers: the API may list pods that are gone.
const PODS_PER_WORKER: usize = 4;
/// How many workers one host pings, so that the check's work grows linearly with the cluster.
const WORKERS_PER_HOST: usize = 8;

/// A path between two hosts that loses packets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Broken {
    /// The sender's host.
    pub from: String,
    /// The receiver's host.
    pub to: String,
    /// What got through.
    pub reach: Reach,
}

/// Checks once, and returns one message for each kind of fault. `master` is one whose API server answers.
///
/// # Errors
/// If the pods cannot be listed.
pub(crate) fn problems(site: &Site<'_>, master: &str) -> Result<Vec<String>> {
    let mut listed = Vec::new();
    for (namespace, label) in [
        ("kube-system", "k8s-app=kube-dns"),
        (ingress::NAME, ingress::LABEL),
    ] {
        let pods = kube::pods().namespace(namespace).label(label);
        listed.extend(site.kube().on(master).list(&pods)?);
    }
    let hosts = site.spec.hosts().map(|(_, host)| host.name.clone());
    let hosts: Vec<String> = hosts.filter(|it| site.host(it).is_ok()).collect();
    let mut targets = targets(&listed, &site.spec.networks.pods);
    targets.retain(|worker, _| hosts.iter().any(|it| it == worker));
    let results = site.on_all(&hosts, |host| {
        let others = neighbours(&targets, host);
        let addresses = others.clone().flat_map(|(_, pods)| pods).copied().collect();
        let Answer::Reached(reached) = site.call(host, Request::Ping(addresses))? else {
            bail!("it did not report the result");
        };
        let paths = others.map(|(worker, pods)| {
            let best = pods.iter().filter_map(|it| reached.get(it)).max();
            Broken {
                from: host.to_owned(),
                to: (*worker).to_owned(),
                reach: best.copied().unwrap_or(Reach::None),
            }
        });
        Ok(paths
            .filter(|it| it.reach != Reach::Full)
            .collect::<Vec<_>>())
    });
    let (mut broken, mut problems) = (Vec::new(), Vec::new());
    for (host, result) in hosts.iter().zip(results) {
        match result {
            Ok(paths) => broken.extend(paths),
            Err(error) => problems.push(format!(
                "{host} cannot ping pods: {}",
                untrusted::line(&format!("{error:#}"))
            )),
        }
    }
    problems.extend(explain(site.spec, &broken));
    Ok(problems)
}

/// The sysctls of a host that break the pod network. A single host has no other to ping it.
pub(crate) fn sysctl_problems(view: &View<'_>, seen: &Seen<'_>) -> Vec<Problem> {
    let components = render::components(&view.context(seen));
    let problems = components
        .iter()
        .flat_map(|it| it.sysctls)
        .filter_map(|&(name, wanted)| {
            let value = seen.facts.sysctls.get(name).filter(|it| *it != wanted)?;
            let what = format!("the sysctl {name} is {value}, and the pod network needs {wanted}");
            Some(
                Code::PodNetwork
                    .problem(what)
                    .with_remedy(&view.target, Remedy::Apply),
            )
        });
    problems.collect()
}

/// Checks until the pod network works.
///
/// # Errors
/// With the likely cause, if it does not work in time.
pub(crate) fn wait(site: &Site<'_>) -> Result<()> {
    let last = site
        .poll(&site.spec.name, "the pod network", SETTLE)
        .remaining(|| problems(site, &site.kube().master()?))?;
    ensure!(
        last.is_empty(),
        "the pod network is broken: {}",
        last.join("; ")
    );
    Ok(())
}

/// Addresses of ready pods, by worker. Tenants can edit a pod's status, so addresses outside the pod network are ignored.
fn targets<'a>(listed: &'a [Pod], network: &IpRange) -> BTreeMap<&'a str, Vec<Ipv4Addr>> {
    let mut targets = BTreeMap::<_, Vec<_>>::new();
    for pod in listed.iter().filter(|it| it.is_ready) {
        if let Some(IpAddr::V4(address)) = pod.address
            && network.overlaps(&IpRange::single(address.into()))
        {
            let pods = targets.entry(pod.node.as_str()).or_default();
            if pods.len() < PODS_PER_WORKER {
                pods.push(address);
            }
        }
    }
    targets
}

/// The workers whose names follow the host's, in a ring. Every worker is therefore pinged by as many others as it pings.
fn neighbours<'a, Pods>(
    targets: &'a BTreeMap<&'a str, Pods>,
    host: &'a str,
) -> impl Iterator<Item = (&'a &'a str, &'a Pods)> + Clone {
    let following = targets.iter().filter(move |(worker, _)| **worker > host);
    let preceding = targets.iter().filter(move |(worker, _)| **worker < host);
    following.chain(preceding).take(WORKERS_PER_HOST)
}

/// The likely cause of each kind of loss, and what to do.
#[must_use]
pub(crate) fn explain(spec: &ClusterSpec, broken: &[Broken]) -> Vec<String> {
    let between = |reach| {
        let paths = broken.iter().filter(|it| it.reach == reach);
        // A request needs its reply, so the direction of the loss is unknown.
        let pairs: BTreeSet<String> = paths
            .map(|Broken { from, to, .. }| format!("{} and {}", from.min(to), from.max(to)))
            .collect();
        (!pairs.is_empty()).then(|| Vec::from_iter(pairs).join(", "))
    };
    let lost = between(Reach::None).map(|pairs| match spec.networks.backend {
        NetworkBackend::Vxlan => format!(
            "UDP {} is probably blocked between {pairs}: allow it in every firewall, or set `networks.vxlan_port`. If it is \
             open, check that the hosts' own firewalls forward {}, and flanneld's log. With WireGuard, the port is {}",
            spec.networks.vxlan_port,
            spec.networks.pods,
            wireguard::PORT
        ),
        NetworkBackend::HostGw => format!(
            "packets from {} are dropped between {pairs}: allow them in every firewall, or use `networks.backend: vxlan`",
            spec.networks.pods
        ),
    });
    let small = between(Reach::Small).map(|pairs| {
        format!(
            "full-size packets are lost between {pairs}: lower the hosts' MTU to what their network carries, then reboot them"
        )
    });
    lost.into_iter().chain(small).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn spec(more: &str) -> ClusterSpec {
        let text =
            include_str!("../../../../config/examples/cluster-single.yaml").to_owned() + more;
        ClusterSpec::parse(&text, Path::new("/cluster.yaml")).unwrap()
    }

    #[test]
    fn only_ready_pods_in_the_pod_network_are_pinged() {
        let listed = [
            ("w1", "10.244.1.2", true),
            ("w1", "10.244.1.3", false),
            ("w2", "192.0.2.1", true),
            ("w3", "", true),
        ]
        .map(|(node, address, is_ready)| Pod {
            node: node.into(),
            address: address.parse().ok(),
            is_ready,
            ..Pod::default()
        });
        let expected = [("w1", vec![Ipv4Addr::new(10, 244, 1, 2)])];
        assert_eq!(targets(&listed, &spec("").networks.pods), expected.into());
    }

    #[test]
    fn every_worker_is_pinged_by_eight_others_or_by_all() {
        for workers in [1, 2, 5, 9, 10, 100] {
            let names = Vec::from_iter((0..workers).map(|number| format!("worker-{number}")));
            let targets = BTreeMap::from_iter(names.iter().map(|name| (name.as_str(), ())));
            let mut senders = BTreeMap::from_iter(names.iter().map(|name| (name.as_str(), 0)));
            for host in &names {
                for (worker, ()) in neighbours(&targets, host) {
                    assert_ne!(worker, host);
                    *senders.get_mut(worker).unwrap() += 1;
                }
            }
            let expected = WORKERS_PER_HOST.min(workers - 1);
            assert!(
                senders.values().all(|count| *count == expected),
                "{senders:?}"
            );
        }
    }

    #[test]
    fn each_pair_is_named_once_with_its_likely_cause() {
        let broken = [
            ("w2", "w1", Reach::None),
            ("w1", "w2", Reach::None),
            ("m1", "w1", Reach::Small),
        ]
        .map(|(from, to, reach)| Broken {
            from: from.to_owned(),
            to: to.to_owned(),
            reach,
        });
        let causes = explain(&spec("networks: {vxlan_port: 8473}\n"), &broken);
        assert!(causes[0].starts_with("UDP 8473 is probably blocked between w1 and w2:"));
        assert!(causes[1].starts_with("full-size packets are lost between m1 and w1:"));
        let causes = explain(&spec("networks: {backend: host-gw}\n"), &broken);
        assert!(causes[0].starts_with("packets from 10.244.0.0/16"));
    }
}
