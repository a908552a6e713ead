//! How a [`RouteSource`] is written, so that an older router never serves it with less protection.
//!
//! Format 2 adds `weights`, which format 1 may ignore, and `passthrough` and `allow`, which it may not. A record with one
//! of those two has its endpoints in `restricted_endpoints`. It then lacks a field that format 1 requires, and is left out.
//! Format 3 adds `tls.client_certificate`, and hides such endpoints from both in `mutual_tls_endpoints`.

use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{RouteSource, format_of};

const FORMAT: u64 = 3;

impl RouteSource {
    /// As [`super::is_newer`], for the record of a route.
    #[must_use]
    pub fn is_newer(value: &[u8]) -> bool {
        format_of(value) > FORMAT
    }
}

// `Self::serialize` and `Self::deserialize` below are the derived functions: see `remote = "Self"`.
impl Serialize for RouteSource {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (format, field) = if self.tls.as_ref().is_some_and(|it| it.client_certificate) {
            (3, "mutual_tls_endpoints")
        } else if self.passthrough || self.allow.is_some() {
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
    use serde_json::{Value, json};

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
        assert!(RouteSource::is_newer(br#"{"format":4}"#));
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
