//! The `edge` section of `cluster.yaml`: how routers serve the cluster's public names.

use std::net::SocketAddr;

use serde_json::json;

use crate::error::InvalidValue;
use crate::guard::ReadRouter;
use crate::net::kinds::socket_address;
use crate::reader::kinds::{Boolean, list, mapping};
use crate::reader::{Fields, Mapping, declare_mapping};
use crate::route::{RoutePolicy, not_with_passthrough};

/// How routers serve one route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EdgeRoute {
    /// Whether the cluster terminates TLS, and not the routers. Off.
    pub passthrough: bool,
    /// The route's options.
    pub policy: RoutePolicy,
}

impl EdgeRoute {
    /// Whether it has an allow or deny list.
    #[must_use]
    pub fn restricts_clients(&self) -> bool {
        self.policy.allow.is_some() || self.policy.deny.is_some()
    }
}

/// An entry of `routers`.
pub(super) struct RouterEntry {
    pub(super) peer: ReadRouter,
    pub(super) listeners: Option<Vec<SocketAddr>>,
}

impl Mapping for RouterEntry {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let peer = ReadRouter::fields(f);
        let listeners = f.optional(
            "listeners",
            "Where health checks reach its HTTPS listener; `[]` turns them off. Default: port 443 of its `addresses`.",
            list(socket_address()).of_length(0..=64),
        );
        Some(Self {
            peer: peer?,
            listeners: listeners?,
        })
    }
}

declare_mapping! {
    /// How routers serve the cluster's two routes.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Edge {
        /// The route api-NAME.ZONE, to the API servers.
        pub api: EdgeRoute = defaulted(mapping(), json!({})),
        /// The route *-apps-NAME.ZONE, to the ingress controller.
        pub apps: EdgeRoute = defaulted(mapping::<EdgeRoute>(), json!({})),
        /// Mutual TLS from the routers to the ingress. `false`: plain HTTP. `true`: do not wait for routers that cannot be
        /// asked. Default: on, if every router can be asked.
        pub mutual_tls: Option<bool> = optional(Boolean),
    }
    check(f) {
        if mutual_tls == Some(Some(true)) && apps.as_ref().is_some_and(|it| it.passthrough) {
            let reason = InvalidValue::new("cannot be used with `apps.passthrough`");
            f.refuse("mutual_tls", reason.help("remove one of the two"));
        }
    }
}

impl Mapping for EdgeRoute {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let passthrough = f.defaulted(
            "passthrough",
            "Routers relay TLS without decrypting it, and the cluster presents its own certificates.",
            Boolean,
            json!(false),
        );
        let policy = RoutePolicy::fields(f);
        if passthrough == Some(true) {
            for option in policy.iter().flat_map(|it| it.http_only()) {
                f.refuse(option, not_with_passthrough());
            }
        }
        Some(Self {
            passthrough: passthrough?,
            policy: policy?,
        })
    }
}
