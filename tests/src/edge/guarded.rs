//! The node guard of an edge host.

use std::net::IpAddr;

use anyhow::Result;

use crate::guard::{Guard, Peer};
use crate::hosts::namespace::Namespace;

/// Starts a guard as `platform apply` configures it: default deny, with `public_ports` open to everyone, for TCP and UDP.
///
/// # Errors
/// If the guard does not start.
pub fn start_guard(namespace: &Namespace, address: IpAddr, public_ports: &[u16]) -> Result<Guard> {
    let node = Peer {
        name: "edge".to_owned(),
        role: "edge",
        addresses: vec![address],
    };
    let mut guard = Guard::inside(namespace, node, "edge-guard")?;
    let public = format!("ports: {public_ports:?}, from: [0.0.0.0/0, '::/0']");
    guard.files.more = format!(
        "inbound:\n  mode: enforce\n  expose: [{{{public}}}, {{protocol: udp, {public}}}]\n"
    );
    guard.write()?;
    guard.start()?;
    Ok(guard)
}
