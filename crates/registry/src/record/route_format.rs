//! How a [`RouteSource`] is written, so that an older router never serves it with less protection.
//!
//! Format 2 adds `weights`, which format 1 may ignore, and `passthrough` and `allow`, which it may not. A record with one
//! of those two has its endpoints in `restricted_endpoints`. It then lacks a field that format 1 requires, and is left out.
//! Format 3 adds `tls.client_certificate`, and hides such endpoints from both in `mutual_tls_endpoints`.
//!
//! Format 4 has all options in `policy`, beside an empty `allow`. A router that cannot read all of `policy` goes by
//! `allow`, and rejects every client. Hiding the record would not do: the route's other sources, or a wildcard, would
//! serve the name without the restriction. A new option therefore needs no new format.

use config::net::IpRange;
use config::route::RoutePolicy;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use super::{RouteSource, format_of};

const FORMAT: u64 = 4;

impl RouteSource {
    /// As [`super::is_newer`], for the record of a route.
    #[must_use]
    pub fn is_newer(value: &[u8]) -> bool {
        let policy = serde_json::from_slice::<StoredPolicy>(value)
            .ok()
            .and_then(|it| it.policy);
        format_of(value) > FORMAT || policy.is_some_and(|it| RoutePolicy::from_json(&it).is_err())
    }
}

#[derive(Deserialize)]
struct StoredPolicy {
    allow: Option<Vec<IpRange>>,
    policy: Option<Value>,
}

fn needs_format_4(policy: &RoutePolicy) -> bool {
    !policy.is_empty() && policy.entries().any(|(name, _)| name != "allow")
}

/// Writes [`RouteSource::policy`].
pub(super) fn serialize<S: Serializer>(policy: &RoutePolicy, output: S) -> Result<S::Ok, S::Error> {
    match needs_format_4(policy) {
        true => json!({"allow": [], "policy": policy}).serialize(output),
        false => policy.serialize(output),
    }
}

/// Reads [`RouteSource::policy`].
pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<RoutePolicy, D::Error> {
    let stored = StoredPolicy::deserialize(input)?;
    Ok(match (stored.policy, stored.allow) {
        (Some(policy), _) => {
            RoutePolicy::from_json(&policy).unwrap_or_else(|_| RoutePolicy::allowing(&[]))
        }
        (None, Some(allow)) => RoutePolicy::allowing(&allow),
        (None, None) => RoutePolicy::default(),
    })
}

// `Self::serialize` and `Self::deserialize` below are the derived functions: see `remote = "Self"`.
impl Serialize for RouteSource {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (format, field) = if needs_format_4(&self.policy) {
            (4, "restricted_endpoints")
        } else if self.tls.as_ref().is_some_and(|it| it.client_certificate) {
            (3, "mutual_tls_endpoints")
        } else if self.passthrough || !self.policy.is_empty() {
            (2, "restricted_endpoints")
        } else if !self.weights.is_empty() {
            (2, "endpoints")
        } else {
            return Self::serialize(self, serializer);
        };
        let record = Self::serialize(self, serde_json::value::Serializer);
        let mut record = record.map_err(S::Error::custom)?;
        record["format"] = format.into();
        if let Some(endpoints) = record.as_object_mut().and_then(|it| it.remove("endpoints")) {
            record[field] = endpoints;
        }
        record.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RouteSource {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::is_newer;

    #[test]
    fn only_records_that_are_safe_to_serve_have_the_field_that_format_1_requires() {
        for (mut record, is_served, is_format_2) in [
            (json!({}), true, false),
            (json!({"weights": {"10.0.0.1:1": 3}}), true, true),
            (json!({"passthrough": true}), false, true),
            (json!({"allow": ["10.0.0.0/8"]}), false, true),
        ] {
            record["endpoints"] = json!(["10.0.0.1:1"]);
            let source: RouteSource = serde_json::from_value(record).unwrap();
            let written = serde_json::to_vec(&source).unwrap();
            let stored: Value = serde_json::from_slice(&written).unwrap();
            assert_eq!(stored.get("endpoints").is_some(), is_served, "{stored}");
            assert_eq!(is_newer(&written), is_format_2, "{stored}");
            assert!(!RouteSource::is_newer(&written));
            let read: RouteSource = serde_json::from_slice(&written).unwrap();
            assert_eq!(read, source);
        }
        assert!(RouteSource::is_newer(br#"{"format":5}"#));
    }

    #[test]
    fn a_router_that_does_not_know_an_option_allows_no_client() {
        let policy = json!({"allow": ["10.0.0.0/8"], "deny": ["10.0.0.1"]});
        let mut stored = json!({"format": 4, "restricted_endpoints": ["10.0.0.1:1"], "allow": [], "policy": policy});
        let source: RouteSource = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(json!(source.policy), policy);
        assert_eq!(json!(source), stored);
        assert!(!RouteSource::is_newer(stored.to_string().as_bytes()));

        stored["policy"]["countries"] = json!(["nz"]);
        assert!(RouteSource::is_newer(stored.to_string().as_bytes()));
        let source: RouteSource = serde_json::from_value(stored).unwrap();
        let last_known: RouteSource = serde_json::from_value(json!(source)).unwrap();
        assert_eq!(last_known.policy, RoutePolicy::allowing(&[]));
    }

    #[test]
    fn older_routers_find_no_endpoint_that_needs_a_client_certificate() {
        let tls = json!({"server_name": "a", "trust": "system", "client_certificate": true});
        let record = json!({"endpoints": ["10.0.0.1:1"], "allow": ["10.0.0.0/8"], "tls": tls});
        let source: RouteSource = serde_json::from_value(record).unwrap();
        let stored = serde_json::to_value(&source).unwrap();
        assert_eq!(stored["format"], 3);
        assert!(stored["endpoints"].is_null() && stored["restricted_endpoints"].is_null());
        assert_eq!(
            serde_json::from_value::<RouteSource>(stored).unwrap(),
            source
        );
    }
}
