//! The firewalls of the edge host and the workers.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use config::ports::INGRESS_HTTPS;
use harness::folder;
use harness::guard::knock::{self, Response};
use harness::guard::{Guard, Peer};
use harness::hosts::namespace::Host;
use harness::tool::Tool;
use socket2::Type;

use crate::cluster::Cluster;
use crate::hosts::Hosts;

/// Like the node guard, it tracks neither visitors' connections nor those to the ingress.
const PLAIN_EDGE: &str = "table inet firewall {
    chain prerouting {
        type filter hook prerouting priority raw
        tcp dport 443 notrack accept
        tcp dport 32768-60999 tcp flags & (ack | rst) != 0 notrack
    }
    chain output {
        type filter hook output priority raw
        tcp sport { 443, 32768-60999 } notrack
    }
    chain input {
        type filter hook input priority filter; policy drop
        ct state established,related,untracked accept
        iif lo accept
    }
}
";

/// Starts a node guard on each host.
pub(crate) fn start_guards(hosts: &Hosts, cluster: &Cluster) -> Result<Vec<Guard>> {
    let workers = hosts.workers.iter();
    let workers = workers.map(|worker| start_worker_guard(worker, cluster));
    workers.chain([start_edge_guard(&hosts.edge)]).collect()
}

/// Gives each host a conventional stateful firewall.
pub(crate) fn load_plain_nftables(hosts: &Hosts) -> Result<()> {
    let nodes = hosts
        .workers
        .each_ref()
        .map(|it| it.v4.to_string())
        .join(", ");
    let edge = hosts.edge.v4;
    let worker_table = format!(
        "table inet firewall {{
    chain prerouting {{
        type filter hook prerouting priority mangle; policy drop
        ct state established,related accept
        iif != eth0 accept
        ip saddr {{ {nodes} }} accept
        ip saddr {edge} tcp dport {INGRESS_HTTPS} accept
    }}
}}
"
    );
    let workers = hosts.workers.iter().map(|it| (it, worker_table.as_str()));
    for (host, table) in workers.chain([(&hosts.edge, PLAIN_EDGE)]) {
        let nft = Tool::new("nft").args(["-f", "-"]).input(table);
        nft.namespace(Some(&host.namespace)).succeed()?;
    }
    Ok(())
}

/// Fails unless every host drops the visitor's connection to an unlisted port.
pub(crate) fn check_default_deny(hosts: &Hosts) -> Result<()> {
    for host in hosts.workers.iter().chain([&hosts.edge]) {
        let unlisted = SocketAddr::new(host.v4, 5000);
        let response = knock::send(&hosts.visitor.namespace, unlisted, Type::STREAM);
        ensure!(
            response == Response::Silence,
            "the firewall of {} does not filter an unlisted port",
            host.name
        );
    }
    Ok(())
}

fn start_edge_guard(host: &Host) -> Result<Guard> {
    let mut guard = Guard::inside(&host.namespace, Peer::of(host, "edge"), "path-edge")?;
    let inbound =
        "inbound: {mode: enforce, expose: [{ports: [80, 443], from: [0.0.0.0/0, '::/0']}]}";
    inbound.clone_into(&mut guard.files.more);
    guard.write()?;
    guard.start()?;
    Ok(guard)
}

fn start_worker_guard(worker: &Host, cluster: &Cluster) -> Result<Guard> {
    let mut guard = Guard::new(worker, "path-worker")?;
    let files = cluster.guard_files(worker)?;
    // A real WireGuard device has no Ethernet headers and gets no BPF, so its replacement must not either.
    let local = "state: state\nruntime: run\ninterfaces: [{name: eth0}]\n";
    folder::write(&guard.configuration(), files.configuration + local)?;
    std::fs::create_dir(guard.folder().join("peers.d"))?;
    folder::write(&guard.peer_file(), files.peers)?;
    guard.start()?;
    // The guard would otherwise roll default deny back during the run.
    let confirmation = guard.run(&["confirm"])?;
    ensure!(
        confirmation.status.success(),
        "`nodeguard confirm` failed on {}: {}",
        worker.name,
        confirmation.stderr
    );
    Ok(guard)
}
