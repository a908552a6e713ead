//! The rules of a snapshot as a list, for the admin page and `router routes`.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::path::PathBuf;

use config::route::{HostMatch, RoutePolicy};
use serde::Serialize;

use crate::route::snapshot::Snapshot;
use crate::route::{Origin, RouteTarget};
use crate::upstream::Upstream;

/// One rule and where it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListedRoute {
    /// `www.example.org` or `*.example.org`.
    pub host: String,
    /// Who owns it.
    pub tenant: String,
    /// Name of the upstream.
    pub upstream: String,
    /// http1, http2 or passthrough.
    pub protocol: &'static str,
    /// Whether TLS is spoken to the endpoints.
    pub tls: bool,
    /// The endpoints.
    pub endpoints: Vec<SocketAddr>,
    /// More about them.
    #[serde(flatten)]
    pub options: EndpointOptions,
    /// The route's options.
    #[serde(flatten)]
    pub policy: RoutePolicy,
    /// file or registry.
    pub source: &'static str,
    /// The route file, if it comes from one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// Line in it, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
}

/// What only some upstreams have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct EndpointOptions {
    /// The weight of each endpoint; empty if all are equal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weights: Vec<u16>,
    /// The DNS names that endpoints come from.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// Whether connections begin with a PROXY protocol header.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub proxy_protocol: bool,
}

impl EndpointOptions {
    /// Those of `upstream`.
    pub fn of(upstream: &Upstream) -> Self {
        Self {
            weights: upstream.weights.as_deref().unwrap_or_default().to_vec(),
            names: upstream.names().map(ToString::to_string).collect(),
            proxy_protocol: upstream.protocol.sends_proxy_header(),
        }
    }
}

/// Every rule in the order of matching: exact names, then suffixes, the longest first; by name
/// where that leaves a choice.
pub fn routes(snapshot: &Snapshot) -> Vec<ListedRoute> {
    first_routes(snapshot, usize::MAX)
}

/// The first of them, at most so many: a list of a million helps nobody, and takes long to make.
pub fn first_routes(snapshot: &Snapshot, most: usize) -> Vec<ListedRoute> {
    let mut targets: Vec<_> = snapshot.routes.iter().collect();
    if most < targets.len() {
        targets.select_nth_unstable_by_key(most, |target| order(target));
        targets.truncate(most);
    }
    targets.sort_unstable_by_key(|target| order(target));
    targets.into_iter().map(|target| listed(target)).collect()
}

/// Exact names come before suffixes, which have at most 253 characters.
fn order(target: &RouteTarget) -> (Reverse<usize>, &str) {
    match &target.host {
        HostMatch::Exact(_) | HostMatch::Port(_) => {
            (Reverse(usize::MAX), target.host.without_star())
        }
        HostMatch::Suffix(suffix) => (Reverse(suffix.len()), suffix),
    }
}

fn listed(target: &RouteTarget) -> ListedRoute {
    let upstream = &target.upstream;
    let (source, file, line) = match &target.origin {
        Origin::File { file, position } => ("file", Some(file.to_path_buf()), Some(position.line)),
        Origin::Registry => ("registry", None, None),
    };
    ListedRoute {
        host: target.host.to_string(),
        tenant: upstream.tenant.to_string(),
        upstream: upstream.name.to_string(),
        protocol: upstream.protocol.label(),
        tls: upstream.is_tls(),
        endpoints: upstream.endpoints.iter().map(|it| it.address).collect(),
        options: EndpointOptions::of(upstream),
        policy: RoutePolicy::merge([&target.policy]),
        source,
        file,
        line,
    }
}

#[cfg(test)]
mod tests {
    use super::routes;
    use crate::control::build::build_once;
    use crate::control::tests::{Files, routes as route_file};

    #[test]
    fn rules_are_listed_as_they_are_tried() {
        let files = Files::new();
        for (tenant, host) in [
            ("a", "*.example.net"),
            ("b", "*-apps.cluster.example.net"),
            ("c", "zzz.example.net"),
        ] {
            let shared = if host == "*.example.net" {
                "    shared: true\n"
            } else {
                ""
            };
            let text = route_file(tenant, host, "127.0.0.1:1") + shared;
            files.write(&format!("routes.d/{tenant}.yaml"), &text);
        }
        let built = build_once(&files.config(), std::time::SystemTime::now()).unwrap();
        let hosts: Vec<_> = routes(&built.snapshot)
            .into_iter()
            .map(|it| it.host)
            .collect();
        let expected = [
            "www.example.org",
            "zzz.example.net",
            "*-apps.cluster.example.net",
            "*.example.net",
        ];
        assert_eq!(hosts, expected);
    }
}
