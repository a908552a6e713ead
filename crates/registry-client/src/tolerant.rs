//! What a newer program wrote, as far as this one understands it.
//!
//! Requests with a field that the API does not know are refused: a misspelt one would otherwise be
//! none. What comes from another program of ours is no misspelling, in answers and in the registry's
//! store: there, what is not known is passed over. All of these are for `deserialize_with`.

use config::net::IpRange;
use serde::de::{Deserialize, Deserializer, IgnoredAny};

use crate::types::{Check, Pattern, Scope, Tls, Trust};

/// TLS towards an endpoint. Without a name and a trust that are understood nobody is to be sent
/// there: that stays an error.
///
/// # Errors
/// See above.
pub fn tls<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Tls>, D::Error> {
    #[derive(serde::Deserialize)]
    struct Known {
        server_name: String,
        trust: Trust,
        #[serde(default)]
        client_certificate: bool,
    }
    let known = Option::<Known>::deserialize(deserializer)?;
    Ok(known.map(|known| Tls {
        server_name: known.server_name,
        trust: known.trust,
        client_certificate: known.client_certificate,
    }))
}

/// A check. One of a kind that is not known is none: a route serves without.
///
/// # Errors
/// If it is no JSON.
pub fn check<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Check>, D::Error> {
    #[derive(serde::Deserialize)]
    struct Known {
        #[serde(default)]
        path: Option<String>,
        interval: u32,
        timeout: u32,
        failures: u32,
    }
    #[derive(serde::Deserialize)]
    #[serde(untagged)]
    enum Found {
        Known(Known),
        Other(IgnoredAny),
    }
    Ok(match Option::<Found>::deserialize(deserializer)? {
        Some(Found::Known(known)) => Some(Check {
            path: known.path,
            interval: known.interval,
            timeout: known.timeout,
            failures: known.failures,
        }),
        Some(Found::Other(_)) | None => None,
    })
}

/// A credential's scope, to be shown. Never to be judged by: what is passed over here is a limit.
///
/// # Errors
/// If a limit that is known cannot be read.
pub fn scope<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Scope>, D::Error> {
    #[derive(serde::Deserialize)]
    struct Known {
        #[serde(default)]
        instance: Option<String>,
        #[serde(default)]
        patterns: Vec<Pattern>,
        #[serde(default)]
        addresses: Vec<IpRange>,
    }
    let known = Option::<Known>::deserialize(deserializer)?;
    Ok(known.map(|known| Scope {
        instance: known.instance,
        patterns: known.patterns,
        addresses: known.addresses,
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::types::{Protocol, Route, Token};

    #[test]
    fn a_newer_registrys_answers_are_understood_as_far_as_they_can_be() {
        let mut route = json!({
            "host": "www.example.org", "tenant": "acme", "endpoints": ["10.0.0.1:1"],
            "protocol": "http2", "shared": false, "sources": [], "revision": 3, "weight": 7,
            "check": {"path": "/", "interval": 5, "timeout": 2, "failures": 3, "status": [200]},
        });
        let read: Route = serde_json::from_value(route.clone()).unwrap();
        assert_eq!(read.protocol, Protocol::Http2);
        assert_eq!(read.check.unwrap().path.as_deref(), Some("/"));
        route["check"] = json!({"grpc": "health"});
        let read: Route = serde_json::from_value(route).unwrap();
        assert_eq!(read.check, None);
        let token: Token = serde_json::from_value(json!({
            "id": "0", "tenant": "acme", "note": "", "created": 1,
            "scope": {"instance": "w1", "hours": "9-17"},
        }))
        .unwrap();
        assert_eq!(token.scope.unwrap().instance.as_deref(), Some("w1"));
    }
}
