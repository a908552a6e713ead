//! How the parts of a cluster find an API server and prove who they are.

use agent::component::{Authority, File};
use serde_json::json;

use super::{api, authority, yaml};

/// A kubeconfig that names the certificate's files and holds no key.
pub(super) fn file(path: &str, user: &str, stem: &str) -> File {
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{
            "name": "cluster",
            "cluster": {
                "server": api(),
                "certificate-authority": authority(Authority::Cluster),
            },
        }],
        "users": [{
            "name": user,
            "user": {
                "client-certificate": format!("{stem}.crt"),
                "client-key": format!("{stem}.key"),
            },
        }],
        "contexts": [{"name": "cluster", "context": {"cluster": "cluster", "user": user}}],
        "current-context": "cluster",
    });
    super::text(path, yaml::document(&config))
}
