//! The stages between plain HTTP and mutual TLS from the routers to the ingress. Hosts that are one stage apart serve every request.

use config::cluster::{ClusterSpec, Ingress};
use config::ports::{INGRESS_HTTP, INGRESS_HTTPS};
use serde::{Deserialize, Serialize};

/// How routers reach a cluster's ingress. The masters store it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MutualTls {
    /// How far the cluster is.
    pub stage: Stage,
    /// The CAs of the routers' client certificates for this cluster, in PEM.
    pub router_ca: String,
}

/// A stage of the switch to mutual TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Plain HTTP, or TLS passthrough.
    #[default]
    Off,
    /// The HTTPS port requires a router's certificate; workers announce the HTTP port.
    Listening,
    /// Workers announce the HTTPS port.
    Announced,
    /// The HTTP port is closed to routers.
    Enforced,
}

impl Stage {
    /// Whether workers announce mutual TLS.
    #[must_use]
    pub fn is_announced(self) -> bool {
        self >= Self::Announced
    }

    /// Whether they announce passthrough, which has to wait until the HTTPS port is free.
    #[must_use]
    pub fn is_passthrough(self, spec: &ClusterSpec) -> bool {
        self == Self::Off && spec.edge.apps.passthrough
    }

    /// The port that they announce.
    #[must_use]
    pub fn port(self, spec: &ClusterSpec) -> u16 {
        match self.is_announced() || self.is_passthrough(spec) {
            true => INGRESS_HTTPS,
            false => INGRESS_HTTP,
        }
    }

    /// Whether a route to this port of a worker works.
    #[must_use]
    pub fn serves(self, port: u16, client_certificate: bool) -> bool {
        match port {
            INGRESS_HTTP => self != Self::Enforced,
            INGRESS_HTTPS => client_certificate == (self != Self::Off),
            _ => true,
        }
    }
}

/// Whether the cluster's workers announce an ingress to a route registry.
#[must_use]
pub fn announces_ingress(spec: &ClusterSpec) -> bool {
    spec.components.registrar && spec.registry.is_some() && spec.components.ingress != Ingress::Off
}
