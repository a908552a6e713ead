//! What F5's controller makes of an Ingress's annotations. It ignores those of ingress-nginx, unless its template reads them. Pure.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::configuration::Cluster;

const CLOSED: &str = "gatehouse/closed";

fn get<'a>(ingress: &'a Value, name: &str) -> Option<&'a str> {
    ingress["metadata"]["annotations"][name].as_str()
}

pub(crate) fn is_closed(ingress: &Value, template: &str) -> bool {
    get(ingress, CLOSED).is_some_and(|it| !it.is_empty()) && template.contains(CLOSED)
}

/// The directives for each of its locations.
pub(crate) fn directives(ingress: &Value, template: &str, cluster: &Cluster) -> String {
    let mut text = String::new();
    if is_closed(ingress, template) {
        text += "deny all; ";
    }
    for (list, directive, end) in [
        ("denylist", "deny", ""),
        ("allowlist", "allow", "deny all; "),
        ("whitelist", "allow", "deny all; "),
    ] {
        let name = format!("nginx.ingress.kubernetes.io/{list}-source-range");
        if let Some(ranges) =
            get(ingress, &name).filter(|it| !it.is_empty() && template.contains(&name))
        {
            for range in ranges.split(',').map(str::trim).filter(|it| !it.is_empty()) {
                let _ = write!(text, "{directive} {range:?}; ");
            }
            text += end;
        }
    }
    if get(ingress, "nginx.org/basic-auth-secret").is_some() {
        let file = passwords(ingress, cluster).map_or("/missing".to_owned(), |it| it.0);
        let _ = write!(text, "auth_basic \"\"; auth_basic_user_file {file}; ");
    }
    if let Some(size) = get(ingress, "nginx.org/proxy-buffer-size") {
        let _ = write!(text, "proxy_buffer_size {size:?}; ");
    }
    text
}

/// The path and the content of its password file.
pub(crate) fn passwords(ingress: &Value, cluster: &Cluster) -> Option<(String, Vec<u8>)> {
    let key = (
        ingress["metadata"]["namespace"].as_str()?.to_owned(),
        get(ingress, "nginx.org/basic-auth-secret")?.to_owned(),
    );
    let secret = cluster
        .secrets
        .get(&key)
        .filter(|it| it["type"] == "nginx.org/htpasswd")?;
    let path = format!(
        "/tmp/htpasswd-{}",
        secret["metadata"]["resourceVersion"].as_str()?
    );
    Some((
        path,
        STANDARD.decode(secret["data"]["htpasswd"].as_str()?).ok()?,
    ))
}

/// What the template adds to a gRPC location. NGINX rejects it if it is there twice.
pub(crate) fn grpc_directives(template: &str) -> String {
    "grpc_socket_keepalive on; ".repeat(template.matches("grpc_socket_keepalive").count())
}

pub(crate) fn is_grpc(ingress: &Value, service: &str, config: &Value) -> bool {
    config["http2"] == "true"
        && get(ingress, "nginx.org/grpc-services")
            .is_some_and(|it| it.split(',').any(|it| it == service))
}
