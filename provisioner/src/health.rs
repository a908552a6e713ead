//! Cheap, read-only checks of what runs in a cluster, for `status` and `apply`. [`verify`](crate::verify) is the thorough one.

pub mod addons;
pub mod backups;
pub mod etcd;
pub mod ingresses;
pub mod mesh;
pub mod network;
pub mod routes;

use anyhow::Result;

use crate::execute::Site;
use crate::render::admin::kubectl;

/// `kubectl get` on one master, without waiting for an API server.
fn get(site: &Site<'_>, master: &str, arguments: &[&str]) -> Result<String> {
    let line = kubectl(&[&["get", "--request-timeout=10s"], arguments].concat());
    let line: Vec<&str> = line.iter().map(String::as_str).collect();
    site.run(master, &line, "")
}
