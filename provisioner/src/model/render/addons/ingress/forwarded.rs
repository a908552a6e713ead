//! Makes NGINX believe `X-Forwarded-*` headers from routers only, and tell only them which pod has answered.

use config::cluster::ClusterSpec;

use super::mutual_tls::RELAY;

/// The sources of routers' requests.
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
    format!(
        "geo $realip_remote_addr $gatehouse_untrusted {{ default 1; {routers} 0; }}\n{POD_REPORT}"
    )
}

/// Routers learn from this header which workers have a host name's pods, and remove it. In a `server` block, `add_header` would
/// cancel the operator's own in the `http` block.
const POD_REPORT: &str = "\
map $gatehouse_untrusted $gatehouse_pod { 0 '$server_addr $upstream_addr'; }
add_header X-Forwarded_Pod $gatehouse_pod always;
";

/// The same with passthrough, where no request is a router's. Pods that still have the mutual TLS listener need the variable.
pub(super) const PASSTHROUGH_HTTP_SNIPPET: &str = "geo $gatehouse_untrusted { default 1; }\n";

/// For every `server` block. Both controllers read the headers from these variables. That of `X-Forwarded-For` is read-only.
pub(super) const SERVER_SNIPPET: &str = "\
if ($gatehouse_untrusted) {
set $http_x_forwarded_host $http_host;
set $http_x_forwarded_port $server_port;
set $http_x_forwarded_proto $scheme;
}
";
