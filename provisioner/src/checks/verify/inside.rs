//! Checks inside the cluster.

use agent::protocol::Reach;
use anyhow::{Context as _, Result, bail};

use super::fixture::{Fixture, Pod};
use super::none;
use super::objects::{ISOLATED, MOUNT, PORT, PROBE, ROLE, WRITER};
use crate::checks::health::network::{Broken, explain};
use crate::host::site;
use crate::model::kube;

/// Each worker's pod reaches every other worker's, by TCP and with packets as large as the MTU.
pub(super) fn pod_network(fixture: &Fixture<'_>) -> Result<String> {
    let mut broken = Vec::new();
    for from in &fixture.pods {
        let addresses: Vec<String> = fixture
            .pods
            .iter()
            .map(|it| it.address.to_string())
            .collect();
        let mut arguments = vec!["reach"];
        arguments.extend(addresses.iter().map(String::as_str));
        let output = fixture
            .exec(&from.name, &arguments)
            .with_context(|| no_exec(from))?;
        let mut results = output.lines();
        for to in &fixture.pods {
            let reach = match results.next() {
                Some("full") => continue,
                Some("small") => Reach::Small,
                _ => Reach::None,
            };
            let (from, to) = (from.worker.to_owned(), to.worker.to_owned());
            broken.push(Broken { from, to, reach });
        }
    }
    none(explain(fixture.site.spec, &broken))?;
    Ok(match fixture.pods.len() {
        1 => "one worker: no traffic between workers".to_owned(),
        count => format!("TCP and full-size packets between {count} workers"),
    })
}

/// Each API server reaches each worker's pod, as it must for webhooks and aggregated APIs.
pub(super) fn api_to_pod(fixture: &Fixture<'_>) -> Result<String> {
    let site = fixture.site;
    let masters: Vec<&str> = site.masters().filter(|it| site.host(it).is_ok()).collect();
    let results = site::all(&masters, |master| {
        let get = |path: &str| site.kube().on(master).probe(path);
        get("/version").with_context(|| format!("the API server on {master} does not respond"))?;
        let lost = fixture.pods.iter().filter(|pod| {
            let (namespace, name) = (&fixture.namespace, &pod.name);
            get(&format!(
                "/api/v1/namespaces/{namespace}/pods/{name}:{PORT}/proxy/"
            ))
            .is_err()
        });
        let broken = lost.map(|pod| Broken {
            from: (*master).to_owned(),
            to: pod.worker.to_owned(),
            reach: Reach::None,
        });
        anyhow::Ok(broken.collect::<Vec<_>>())
    });
    let broken = results.into_iter().collect::<Result<Vec<_>>>()?;
    none(explain(site.spec, &broken.concat()))?;
    Ok(format!(
        "from {} to a pod on each worker",
        masters.join(", ")
    ))
}

/// Each worker's pod resolves a Service's name and reaches the Service.
pub(super) fn dns(fixture: &Fixture<'_>) -> Result<String> {
    let domain = &fixture.site.spec.dns.cluster_domain;
    let name = format!("{PROBE}.{}.svc.{domain}.", fixture.namespace);
    let check = |pod: &Pod<'_>| {
        let worker = pod.worker;
        let address = fixture.exec(&pod.name, &["resolve", &name]).with_context(|| {
            format!("a pod on {worker} cannot resolve a Service: check the CoreDNS pods in kube-system, and kube-proxy")
        })?;
        fixture.exec(&pod.name, &["get", &address]).with_context(|| {
            format!("a pod on {worker} resolves a Service but cannot reach it: check kube-proxy there")
        })
    };
    let errors = fixture.pods.iter().filter_map(|it| check(it).err());
    none(errors.map(|it| format!("{it:#}")))?;
    Ok("each worker resolves and reaches a Service".to_owned())
}

/// On each worker, a NetworkPolicy admits the pods that it names and the API server, and no other pod.
pub(super) fn network_policy(fixture: &Fixture<'_>) -> Result<String> {
    fixture.require(ISOLATED)?;
    let namespace = &fixture.namespace;
    let pods = fixture.kube().list(
        &kube::pods()
            .namespace(namespace)
            .label(&format!("{ROLE}={ISOLATED}")),
    )?;
    let advice = "see `nodeguard network-policy status` there";
    let results = site::all(
        &pods,
        |kube::Pod {
             name,
             node,
             address,
             ..
         }| {
            fixture.require(name)?;
            let target = format!("{}:{PORT}", address.context("a test pod has no address")?);
            let peer = pods
                .iter()
                .find(|it| it.name != *name)
                .context("a test pod was deleted")?;
            let other = fixture
                .pods
                .iter()
                .find(|it| it.worker == node)
                .unwrap_or(&fixture.pods[0]);
            for (client, expected, fault) in [
                (&peer.name, "open", "an allowed connection fails"),
                (&other.name, "closed", "a denied connection succeeds"),
            ] {
                if fixture.exec(client, &["open", &target])?.trim() != expected {
                    bail!("{fault} on {node}: {advice}");
                }
            }
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}:{PORT}/proxy/");
            fixture.kube().probe(&path).with_context(|| {
                format!("the API server does not reach an isolated pod on {node}: {advice}")
            })
        },
    );
    none(
        results
            .into_iter()
            .filter_map(Result::err)
            .map(|it| it.to_string()),
    )?;
    Ok("each worker allows and denies by a policy".to_owned())
}

/// The metrics API has the usage of each worker.
pub(super) fn metrics(fixture: &Fixture<'_>) -> Result<String> {
    for worker in &fixture.workers {
        let path = format!("/apis/metrics.k8s.io/v1beta1/nodes/{worker}");
        fixture.kube().probe(&path).with_context(|| {
            format!("no metrics for {worker}: check the metrics-server pods in kube-system")
        })?;
    }
    Ok("CPU and memory of each worker".to_owned())
}

/// What a pod writes to a claimed volume is on the worker's disk.
pub(super) fn volume(fixture: &Fixture<'_>) -> Result<String> {
    fixture.require(WRITER)?;
    let pod = fixture
        .kube()
        .get(&kube::pods().namespace(&fixture.namespace).name(WRITER))?;
    let worker = pod.context("the pod with the volume was deleted")?.node;
    let directory = fixture.volume_directory();
    let write = ["write", &format!("{MOUNT}/word"), &fixture.id];
    fixture.exec(WRITER, &write).with_context(|| {
        format!("a pod cannot write to {directory} on {worker}: check that the disk is writable and not full")
    })?;
    let read = ["cat", &format!("{directory}/word")];
    if fixture.site.run(&worker, &read, "")? != fixture.id {
        bail!("{directory} on {worker} does not contain the data that the pod wrote");
    }
    Ok(format!("a claim is bound, mounted and written on {worker}"))
}

/// The cause when a command cannot be run in a pod.
pub(super) fn no_exec(pod: &Pod<'_>) -> String {
    format!(
        "the API server cannot run a command on {}: check that masters reach its TCP port 10250",
        pod.worker
    )
}
