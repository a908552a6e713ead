//! JSON Schemas (draft 2020-12) for editors, made from the declarations that the parser runs.

use serde_json::Value;

use crate::broker::{BrokerConfig, PlansFile};
use crate::cluster::ClusterSpec;
use crate::guard::{GuardConfig, PeerFile};
use crate::platform::PlatformSpec;
use crate::pool::PoolFile;
use crate::reader::schema;
use crate::registrar::RegistrarConfig;
use crate::route::RouteFile;
use crate::router::RouterConfig;

/// Every kind of file with its schema. What a schema cannot say (that an upstream exists, that
/// ranges do not overlap) only the parser checks.
#[must_use]
pub fn all() -> Vec<(&'static str, Value)> {
    vec![
        (
            "router",
            schema::<RouterConfig>("router.yaml", "The settings of a Gatehouse router."),
        ),
        (
            "routes",
            schema::<RouteFile>(
                "routes.d/*.yaml",
                "A tenant's host names and the upstreams that they route to.",
            ),
        ),
        (
            "nodeguard",
            schema::<GuardConfig>(
                "nodeguard.yaml",
                "The settings of the node guard on one node.",
            ),
        ),
        (
            "peers",
            schema::<PeerFile>(
                "peers.d/*.yaml",
                "The nodes and routers that may reach a cluster's isolated ports.",
            ),
        ),
        (
            "registrar",
            schema::<RegistrarConfig>(
                "registrar.yaml",
                "The routes that an instance announces to the route registries.",
            ),
        ),
        (
            "cluster",
            schema::<ClusterSpec>("cluster.yaml", "The desired state of a cluster."),
        ),
        (
            "broker",
            schema::<BrokerConfig>("broker.yaml", "The settings of `provisioner serve`."),
        ),
        (
            "plans",
            schema::<PlansFile>("plans.yaml", "The plans and releases that a broker offers."),
        ),
        (
            "pool",
            schema::<PoolFile>(
                "pool.yaml",
                "The hosts that `provisioner pool` leases to clusters.",
            ),
        ),
        (
            "openstack",
            schema::<crate::openstack::OpenStackFile>(
                "openstack.yaml",
                "The OpenStack project in which `provisioner openstack` creates servers.",
            ),
        ),
        (
            "platform",
            schema::<PlatformSpec>(
                "platform.yaml",
                "The routers and the broker that `provisioner platform` installs.",
            ),
        ),
    ]
}
