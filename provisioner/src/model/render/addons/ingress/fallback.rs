//! An NGINX server for the host names that no Ingress has, which passes them to the cluster's `gateway`. An Ingress without a
//! host would do that too, but it would lose gRPC's trailers, and NGINX would answer `/healthz` for every host.

use config::cluster::ClusterSpec;

use super::mutual_tls::SERVER_INCLUDE;
use super::{CONNECT_SECONDS, HEAD_SIZE, IDLE_SECONDS, forwarded};
use crate::model::render::addons::gateway;
use crate::model::render::ingress_certificate::SERVER_NAME;
use crate::model::render::{DNS_SERVICE, nth};

/// For the `http` block. NGINX prefers the exact and wildcard names of Ingresses to a regular expression. Health checks come
/// by address, for `0-apps-` or for the certificate's name, and stay with the default server.
pub(super) fn server(spec: &ClusterSpec, port: u16) -> Option<String> {
    let (backend, dns) = (
        gateway::backend(spec)?,
        nth(&spec.networks.services, DNS_SERVICE),
    );
    let mut text = String::new();
    let mut settings = String::new();
    // Each protocol has its own connection pool.
    for module in ["proxy", "grpc"] {
        text += &format!(
            "upstream gatehouse_{module} {{
zone gatehouse_{module} 256k;
resolver {dns} valid=2s ipv6=off;
server {backend} resolve fail_timeout=3s;
keepalive 64;
}}
"
        );
        settings += &format!(
            "{module}_connect_timeout {CONNECT_SECONDS}s;
{module}_read_timeout {IDLE_SECONDS}s;
{module}_send_timeout {IDLE_SECONDS}s;
{module}_buffer_size {HEAD_SIZE};
{module}_socket_keepalive on;
{module}_pass_header Server;
{module}_set_header Host $gatehouse_host;
{module}_set_header X-Real-IP $remote_addr;
{module}_set_header X-Forwarded-For $gatehouse_forwarded_for;
{module}_set_header X-Forwarded-Host $gatehouse_host;
{module}_set_header X-Forwarded-Port $gatehouse_forwarded_port;
{module}_set_header X-Forwarded-Proto https;
"
        );
    }
    let trusted = forwarded::sources(spec).join("; set_real_ip_from ");
    text += &format!(
        r#"server {{
listen {port};
{SERVER_INCLUDE}
server_name "~^(?!0-apps-|{SERVER_NAME}$).*[a-z]$";
set_real_ip_from {trusted};
real_ip_header X-Forwarded-For;
real_ip_recursive on;
{}client_max_body_size 0;
client_body_timeout {IDLE_SECONDS}s;
proxy_buffering off;
proxy_buffers 4 {HEAD_SIZE};
proxy_http_version 1.1;
proxy_set_header Upgrade $http_upgrade;
proxy_set_header Connection $gatehouse_connection;
{settings}location / {{
if ($content_type ~ "^application/grpc($|[+;])") {{ grpc_pass gatehouse_grpc; }}
proxy_pass http://gatehouse_proxy;
}}
}}
"#,
        forwarded::SERVER_SNIPPET
    );
    Some(text)
}
