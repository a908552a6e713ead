//! What the cluster's administrator has on each master: `kubectl --kubeconfig /etc/kubernetes/admin.conf`.

use agent::component::{Authority, Component, Probe, Shared, Trace};
use agent::layout;
use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use certificates::pem;
use config::cluster::Version;

use super::{client, empty, item, kubeconfig, shared};
use crate::model::stack::numbers;

/// The administrator's kubeconfig.
pub const KUBECONFIG: &str = layout::ADMIN_KUBECONFIG;

pub(crate) const STEM: &str = "/etc/kubernetes/pki/admin";

/// What kubectl remembers of the API, rather than in somebody's home.
pub const CACHE: &str = "/var/cache/gatehouse";

/// `kubectl` on a master, as the cluster's administrator.
#[must_use]
pub fn kubectl(arguments: &[&str]) -> Vec<String> {
    let mut line = vec![
        layout::program("kubectl"),
        format!("--kubeconfig={KUBECONFIG}"),
        format!("--cache-dir={CACHE}"),
    ];
    line.extend(arguments.iter().map(|&it| it.to_owned()));
    line
}

/// Arguments of kubectl that print the cluster's CA bundle from the master's disk; [`cluster_ca`] reads the output.
pub const CLUSTER_CA: [&str; 4] = [
    "config",
    "view",
    "--flatten",
    "-o=jsonpath={.clusters[0].cluster.certificate-authority-data}",
];

/// The CA certificates in that output, as PEM.
///
/// # Errors
/// If it holds none.
pub fn cluster_ca(output: &str) -> anyhow::Result<String> {
    let read =
        || Ok::<_, anyhow::Error>(pem::authorities(&STANDARD.decode(output.trim())?)?.to_pem());
    read().with_context(|| format!("cannot read the cluster's CA from {KUBECONFIG}"))
}

/// Parses an API server's `/version`.
#[must_use]
pub fn version(answer: &str) -> Option<Version> {
    let answer: serde_json::Value = serde_json::from_str(answer).ok()?;
    numbers(answer["gitVersion"].as_str()?)
}

/// Whether a master's API server is ready, asked with rights that no tenant can take away.
pub(crate) fn api_answers() -> Probe {
    Probe::Get {
        url: format!("{}/readyz", super::api()),
        ca: Some(super::authority(Authority::Cluster).to_owned()),
        identity: Some(STEM.to_owned()),
    }
}

pub(super) fn component() -> Component {
    const USER: &str = "kubernetes-admin";
    Component {
        files: vec![
            item("kubectl"),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            kubeconfig::file(KUBECONFIG, USER, STEM),
        ],
        certificates: vec![client(
            STEM,
            Authority::Cluster,
            USER,
            Some("system:masters"),
        )],
        leaves: vec![Trace::Folder(CACHE.to_owned())],
        ..empty("admin")
    }
}
