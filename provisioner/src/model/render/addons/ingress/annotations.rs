//! The Ingress annotations that a controller ignores. Admission and `status` both follow from these tables.

use std::collections::BTreeMap;

use agent::ingress_guard::is_active;
use config::cluster::{ClusterSpec, IngressController};

/// The prefix of ingress-nginx, which most charts use.
pub(crate) const COMMUNITY: &str = "nginx.ingress.kubernetes.io/";
pub(crate) const F5: &str = "nginx.org/";
/// An older prefix, which neither controller reads.
const LEGACY: &str = "ingress.kubernetes.io/";
/// Annotations of ingress-nginx that the patched template enforces.
pub(crate) const SOURCE_RANGES: [&str; 3] = [
    "allowlist-source-range",
    "whitelist-source-range",
    "denylist-source-range",
];

/// Annotations of ingress-nginx, and the names that F5's controller has for them.
pub(crate) const EQUIVALENTS: [(&str, &str); 14] = [
    ("affinity", "sticky-cookie-services"),
    ("app-root", "app-root"),
    (
        "backend-protocol",
        "grpc-services or nginx.org/ssl-services",
    ),
    ("custom-headers", "add-header"),
    ("load-balance", "lb-method"),
    ("proxy-body-size", "client-max-body-size"),
    ("proxy-buffering", "proxy-buffering"),
    ("proxy-connect-timeout", "proxy-connect-timeout"),
    ("proxy-read-timeout", "proxy-read-timeout"),
    ("proxy-send-timeout", "proxy-send-timeout"),
    ("rewrite-target", "rewrite-target"),
    ("service-upstream", "use-cluster-ip"),
    ("upstream-hash-by", "lb-method"),
    ("use-regex", "path-regex"),
];

/// The annotations of F5's controller 5.5 that have an effect behind a router, as a regular expression.
pub(crate) const F5_NAMES: &str = "add-header(-inherit)?|app-root|basic-auth-(realm|secret)|client-(body-buffer|max-body)-size|fail-timeout|\
    (grpc|ssl|sticky-cookie|websocket)-services|hsts(-behind-proxy|-include-subdomains|-max-age)?|http-redirect-code|keepalive|lb-method|\
    limit-req-(burst|delay|dry-run|key|log-level|no-delay|rate|reject-code|scale|zone-size)|max-(conns|fails)|mergeable-ingress-type|path-regex|\
    proxy-(buffer-size|buffering|buffers|busy-buffers-size|(connect|read|send)-timeout|(hide|pass|set)-headers|max-temp-file-size|\
    next-upstream(-timeout|-tries)?|redirect-(from|to))|redirect-to-https|rewrite-target|rewrites|server-tokens|\
    ssl-(ciphers|prefer-server-ciphers|redirect)|upstream-zone-size|use-cluster-ip";

/// Annotations of F5's controller, their valid values (both as regular expressions), and an example. With another value, it ignores
/// the annotation or does not serve the Ingress.
pub(crate) const F5_VALUES: [(&str, &str, &str); 9] = [
    ("client-max-body-size", "[0-9]{1,12}[kKmMgG]?", "10m"),
    (
        "client-body-buffer-size|proxy-(buffer|busy-buffers|max-temp-file)-size",
        "[0-9]{1,9}[kKmM]?",
        "64k",
    ),
    (
        "(limit-req|upstream)-zone-size",
        "[1-9][0-9]?[mM]|[1-9][0-9]{2,4}[kK]|64[kK]",
        "1m",
    ),
    ("proxy-buffers", "[0-9]{1,4} [0-9]{1,9}[kKmM]?", "4 64k"),
    (".*-timeout", "([0-9]{1,9}(ms|[smhdw])? ?)+", "5m"),
    ("limit-req-rate", "[1-9][0-9]{0,8}r/[sm]", "10r/s"),
    ("limit-req-reject-code", "[45][0-9]{2}", "429"),
    (
        "hsts-max-age|keepalive|limit-req-(burst|delay)|max-(conns|fails)|proxy-next-upstream-tries",
        "[0-9]{1,9}",
        "10",
    ),
    (
        "path-regex",
        "case_sensitive|case_insensitive|exact",
        "case_sensitive",
    ),
];

/// Annotations that ask for a protection that the controller does not give.
pub(crate) struct Protection {
    /// What their names start with.
    pub prefixes: Vec<String>,
    /// The annotation that gives it.
    pub equivalent: Option<&'static str>,
    pub advice: &'static str,
}

impl Protection {
    /// The annotation that leaves an Ingress unprotected.
    pub(crate) fn ignored<'a>(
        &self,
        annotations: &'a BTreeMap<String, String>,
    ) -> Option<&'a String> {
        let mut active = annotations
            .iter()
            .filter(|(name, value)| is_active(name, value))
            .map(|it| it.0);
        let is_replaced = active
            .clone()
            .any(|it| Some(it.as_str()) == self.equivalent);
        active.find(|name| !is_replaced && self.prefixes.iter().any(|it| name.starts_with(it)))
    }
}

pub(crate) fn protections(spec: &ClusterSpec, controller: IngressController) -> Vec<Protection> {
    let row = |owners: &[&str], names: &[&str], equivalent, advice| Protection {
        prefixes: owners
            .iter()
            .flat_map(|owner| names.iter().map(move |name| format!("{owner}{name}")))
            .collect(),
        equivalent,
        advice,
    };
    let foreign = &[COMMUNITY, LEGACY];
    let mut rows = match controller {
        IngressController::F5 => vec![
            row(
                foreign,
                &["auth-type", "auth-secret"],
                Some("nginx.org/basic-auth-secret"),
                "set nginx.org/basic-auth-secret to a Secret of the type nginx.org/htpasswd with the key htpasswd",
            ),
            row(
                foreign,
                &["auth-url", "auth-signin", "enable-global-auth"],
                None,
                "make the login proxy, such as oauth2-proxy, the backend of the Ingress",
            ),
            row(
                foreign,
                &["auth-tls-", "ssl-passthrough", "proxy-ssl-"],
                None,
                "certificates of clients and backends are not verified; authenticate in the application",
            ),
            row(
                foreign,
                &["limit-rp", "limit-connections", "global-rate-limit"],
                Some("nginx.org/limit-req-rate"),
                "set nginx.org/limit-req-rate, such as 10r/s",
            ),
            row(
                foreign,
                &["enable-modsecurity", "enable-owasp", "modsecurity-"],
                None,
                "run the web application firewall as the backend of the Ingress",
            ),
            row(
                &[COMMUNITY, LEGACY, F5],
                &[
                    "auth-snippet",
                    "configuration-snippet",
                    "location-snippet",
                    "server-snippet",
                    "stream-snippet",
                ],
                None,
                "snippets are disabled; use nginx.org/add-header, nginx.org/proxy-set-headers or a proxy of your own",
            ),
            row(
                &[""],
                &[
                    "nginx.org/policies",
                    "nginx.com/policies",
                    "nginx.com/jwt-",
                    "appprotect.f5.com/",
                    "appprotectdos.f5.com/",
                ],
                None,
                "it needs NGINX Plus or custom resources; use a password, an allow list or a proxy of your own",
            ),
        ],
        IngressController::IngressNginx => vec![
            row(
                &[F5, LEGACY],
                &["basic-auth-secret", "auth-"],
                Some("nginx.ingress.kubernetes.io/auth-secret"),
                "set nginx.ingress.kubernetes.io/auth-type and auth-secret",
            ),
            row(
                &[F5],
                &["limit-req-rate"],
                Some("nginx.ingress.kubernetes.io/limit-rps"),
                "set nginx.ingress.kubernetes.io/limit-rps",
            ),
        ],
    };
    rows.push(row(
        &[LEGACY, F5],
        &SOURCE_RANGES,
        None,
        "use the prefix nginx.ingress.kubernetes.io/",
    ));
    if spec.edge.apps.passthrough {
        rows.push(row(
            &[COMMUNITY],
            &SOURCE_RANGES,
            None,
            "TLS passthrough hides client addresses; use the allow list of the cluster",
        ));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_all_addresses_protects_only_if_it_denies() {
        let protection = Protection {
            prefixes: vec![LEGACY.to_owned()],
            equivalent: None,
            advice: "",
        };
        let is_ignored = SOURCE_RANGES.map(|name| {
            let annotations = [(format!("{LEGACY}{name}"), "0.0.0.0/0,::/0".to_owned())].into();
            protection.ignored(&annotations).is_some()
        });
        assert_eq!(is_ignored, [false, false, true]);
    }
}
