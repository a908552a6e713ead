//! Cheap, read-only checks of what runs in a cluster, for `status` and `apply`. [`verify`](crate::verify) is the thorough one.

pub(crate) mod addons;
pub(crate) mod backups;
pub(crate) mod etcd;
pub(crate) mod ingresses;
pub(crate) mod mesh;
pub(crate) mod network;
pub(crate) mod routes;

use anyhow::Result;

use crate::site::Site;

/// `kubectl get` on one master, without waiting for an API server.
fn get(site: &Site<'_>, master: &str, arguments: &[&str]) -> Result<String> {
    let line = [&["get", "--request-timeout=10s"], arguments].concat();
    site.kube().on(master).run(&line, "")
}
