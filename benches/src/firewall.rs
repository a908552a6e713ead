//! The peers' nftables firewall, and the check that it does the same work as the node guard.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::hosts::namespace::Namespace;
use harness::tool::Tool;

const UNLISTED_PORT: u16 = 9;
/// The default of a new network namespace.
const EPHEMERAL_PORTS: &str = "32768-60999";

/// Default deny. As on an edge host, the public ports and the host's own TCP connections bypass connection tracking.
pub(crate) fn install(host: &Namespace, public_ports: &[u16]) -> Result<()> {
    let ports = Vec::from_iter(public_ports.iter().map(u16::to_string)).join(", ");
    let rules = format!(
        "\
table inet firewall {{
    chain raw_in {{
        type filter hook prerouting priority raw
        tcp dport {{ {ports} }} notrack accept
        udp dport {{ {ports} }} notrack accept
        tcp dport {EPHEMERAL_PORTS} tcp flags & (ack | rst) != 0 notrack
    }}
    chain raw_out {{
        type filter hook output priority raw
        tcp sport {{ {ports}, {EPHEMERAL_PORTS} }} notrack
        udp sport {{ {ports} }} notrack
    }}
    chain input {{
        type filter hook input priority filter; policy drop
        ct state established,related,untracked accept
        iif lo accept
        tcp dport 22 accept
    }}
}}
"
    );
    let nft = Tool::new("nft").args(["--file", "-"]).input(rules);
    nft.namespace(Some(host)).succeed().map(drop)
}

/// Checks that `host` denies by default and tracks no TCP connection. Call it on the client's host, after a request.
pub(crate) fn verify(host: &Namespace, address: IpAddr) -> Result<()> {
    let unlisted = SocketAddr::new(address, UNLISTED_PORT);
    let probe = TcpStream::connect_timeout(&unlisted, Duration::from_millis(100));
    ensure!(
        probe.is_err_and(|it| it.kind() == ErrorKind::TimedOut),
        "packets to {unlisted} are not dropped"
    );
    let conntrack = Tool::new("conntrack").args(["--dump", "--proto", "tcp"]);
    let tracked = conntrack.namespace(Some(host)).succeed()?;
    ensure!(tracked.is_empty(), "connections are tracked:\n{tracked}");
    Ok(())
}
