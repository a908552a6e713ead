//! What `provisioner platform` needs from outside: an ACME CA, and a DNS provider with its hook.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::Result;
use harness::cluster::provisioned::Site;
use harness::servers::pebble::Pebble;
use serde_json::json;

pub(crate) const HOSTS: [&str; 4] = ["edge-1", "edge-2", "edge-3", "host-1"];

/// The CA of the certificates that Pebble issues, in the operator's directory.
pub(crate) const ROOT: &str = "pebble-root.pem";

pub(crate) fn start_ca(site: &Site) -> Result<Pebble> {
    let pebble = Pebble::start_on(
        &site.stranger,
        &json!({"certificateValidityPeriod": 90 * 86_400}),
    )?;
    fs::copy(pebble.file("ca.pem"), site.home.join("pebble-server.pem"))?;
    fs::copy(pebble.file("root.pem"), site.home.join(ROOT))?;
    let hook = format!(
        r#"#!/bin/sh
case $1 in present) action=set-txt ;; cleanup) action=clear-txt ;; esac
exec curl -fsS --data "{{\"host\": \"$2\", \"value\": \"$3\"}}" "{}"
"#,
        pebble.dns_url("/$action")
    );
    site.write("dns-hook", &hook)?;
    fs::set_permissions(site.home.join("dns-hook"), Permissions::from_mode(0o755))?;
    Ok(pebble)
}
