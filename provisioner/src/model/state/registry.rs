//! The cluster's entries in the route registry.

use registry_client::types::{Instance, Token, Zone};

/// What the registry holds for a cluster. The cluster's name is its tenant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Held {
    /// Names that are leased.
    pub zones: Vec<Zone>,
    /// Tokens that are valid.
    pub tokens: Vec<Token>,
    /// Hosts that announce routes.
    pub instances: Vec<Instance>,
    /// Whether the routers have TCP ports for the cluster, or a PostgreSQL listener.
    pub offers_ports: bool,
    /// PEM of the authorities that sign the registries' certificates, if the file names any.
    pub authorities: Option<String>,
}
