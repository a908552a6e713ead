//! What the two controllers put at the start of a `server` block. Pure.

use crate::configuration::{CERTIFICATE, KEY};

/// The name of the default server.
pub(crate) const DEFAULT: &str = "_";

/// The directives for the HTTPS port. `file` has the certificate of the host's TLS secret.
///
/// ingress-nginx listens there for every host, with a certificate of its own. F5's controller does so only by default and for
/// hosts with `tls:`, and rejects the handshake if there is no certificate.
pub(crate) fn https(is_f5: bool, listen: &str, needs_tls: bool, file: Option<&str>) -> String {
    let certificate = |chain: &str, key: &str| {
        format!("listen {listen} ssl; ssl_certificate {chain}; ssl_certificate_key {key};")
    };
    match file {
        Some(file) => certificate(file, file),
        None if !is_f5 => certificate(CERTIFICATE, KEY),
        None if needs_tls => format!("listen {listen} ssl; ssl_reject_handshake on;"),
        None => String::new(),
    }
}

/// The server snippets of F5's controller. Its default server has them only if an Ingress has no host. A patched template may
/// add an `include` to that server, and skip one line.
pub(crate) fn f5_snippets(template: &str, snippets: &str, host: &str, has_ingress: bool) -> String {
    if host != DEFAULT {
        return snippets.to_owned();
    }
    let between = |start: &str, end: &str| Some(template.split_once(start)?.1.split_once(end)?.0);
    let added = between(r#"{{- if eq $server.Name "_"}}"#, "{{end}}");
    let skipped = between(r#"(eq $value ""#, r#"")}}{{continue}}"#);
    let lines = snippets
        .lines()
        .filter(|it| has_ingress && Some(*it) != skipped);
    Vec::from_iter(added.into_iter().chain(lines)).join("\n")
}

/// The server of a closed Ingress, if the template has a branch for those. It gets no snippets.
pub(crate) fn closed(template: &str, host: &str, port: u16) -> Option<String> {
    let (branch, _) = template.split_once("{{else}}\n")?;
    let lines = branch.lines().map(str::trim);
    let includes = String::from_iter(lines.filter(|it| it.starts_with("include ")));
    Some(format!(
        "server {{ server_name {host}; listen {port}; {includes} return 403; }}\n"
    ))
}
