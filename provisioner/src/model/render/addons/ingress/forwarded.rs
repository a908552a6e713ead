//! Makes NGINX believe `X-Forwarded-*` headers from routers only, and not from pods or nodes.

use config::cluster::ClusterSpec;

use super::mutual_tls::RELAY;

/// The sources of routers' requests: the mutual TLS listener, and the routers' own addresses where they use plain HTTP.
pub(super) fn sources(spec: &ClusterSpec) -> Vec<String> {
    let routers = spec.routers.iter().flat_map(|it| &it.addresses);
    [RELAY.to_owned()]
        .into_iter()
        .chain(routers.map(ToString::to_string))
        .collect()
}

/// For the `http` block: whether a request has any other source.
pub(super) fn http_snippet(spec: &ClusterSpec) -> String {
    let routers = sources(spec).join(" 0; ");
    format!("geo $realip_remote_addr $gatehouse_untrusted {{ default 1; {routers} 0; }}\n")
}

/// For every `server` block. Both controllers read the headers from these variables. That of `X-Forwarded-For` is read-only.
pub(super) const SERVER_SNIPPET: &str = "\
if ($gatehouse_untrusted) {
set $http_x_forwarded_host $http_host;
set $http_x_forwarded_port $server_port;
set $http_x_forwarded_proto $scheme;
}
";
