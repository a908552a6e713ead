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

/// `kubectl get` on one master, without waiting for an API server.
fn get(site: &Site<'_>, master: &str, arguments: &[&str]) -> Result<String> {
    let line = [&["get", "--request-timeout=10s"], arguments].concat();
    site.kube().on(master).run(&line, "")
}
