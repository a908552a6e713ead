//! Checks that the node guards keep strangers out.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result};
use config::cluster::ClusterSpec;
use config::net::IpRange;
use config::ports;

use super::fixture::Fixture;
use super::{inside, none};
use crate::host::site;
use crate::model::render::nodeguard;
use crate::model::target::Remedy;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// What `nodeguard status` exits with while isolated ports are closed.
const CLOSED: [Option<i32>; 2] = [Some(0), Some(3)];

/// No isolated port of the cluster's hosts accepts a connection from a pod or from this machine, and every guard agrees.
pub(super) fn closed_ports(fixture: &Fixture<'_>) -> Result<String> {
    let (site, spec) = (fixture.site, fixture.site.spec);
    let targets: Vec<(&str, SocketAddr)> = spec
        .hosts()
        .flat_map(|(role, host)| {
            ports::of(role).map(|it| (&*host.name, SocketAddr::new(host.address, it.port)))
        })
        .collect();
    let mut failures = Vec::new();
    let mut report = |source: &str, open: Vec<&(&str, SocketAddr)>| {
        let open = open
            .iter()
            .map(|(host, address)| format!("{host}:{}", address.port()));
        let open: Vec<String> = open.collect();
        if !open.is_empty() {
            failures.push(format!("{source} reaches {}", open.join(", ")));
        }
    };

    let is_open = site::all(&targets, |(_, address)| {
        let stream = TcpStream::connect_timeout(address, CONNECT_TIMEOUT);
        stream
            .and_then(|it| it.local_addr())
            .is_ok_and(|it| !is_admitted(spec, it.ip()))
    });
    let open = targets.iter().zip(is_open).filter(|(_, is_open)| *is_open);
    report("this machine", open.map(|(target, _)| target).collect());

    let for_pods: Vec<_> = targets
        .iter()
        .filter(|it| !nodeguard::POD_PORTS.contains(&it.1.port()))
        .collect();
    let addresses: Vec<String> = for_pods.iter().map(|it| it.1.to_string()).collect();
    let mut arguments = vec!["open"];
    arguments.extend(addresses.iter().map(String::as_str));
    for pod in &fixture.pods {
        let output = fixture
            .exec(&pod.name, &arguments)
            .with_context(|| inside::no_exec(pod))?;
        let open = for_pods
            .iter()
            .zip(output.lines())
            .filter(|(_, it)| *it == "open");
        report(
            &format!("a pod on {}", pod.worker),
            open.map(|(target, _)| *target).collect(),
        );
    }

    for (_, host) in spec.hosts().filter(|(_, it)| site.host(&it.name).is_ok()) {
        let status = site.try_run(&host.name, nodeguard::command(&["status"]), "", 20)?;
        if !CLOSED.contains(&status.status) {
            let name = &host.name;
            failures.push(format!(
                "the node guard on {name} is not enforcing: see `nodeguard status` there, or {}",
                site.advise(Remedy::Apply)
            ));
        }
    }
    none(failures)?;
    Ok(format!(
        "{} isolated ports are closed to untrusted sources",
        targets.len()
    ))
}

/// Whether guards are meant to let this address in.
fn is_admitted(spec: &ClusterSpec, address: IpAddr) -> bool {
    let mut routers = spec.routers.iter().flat_map(|it| &it.addresses);
    routers.any(|it| it.overlaps(&IpRange::single(address)))
        || spec.hosts().any(|(_, host)| host.address == address)
}
