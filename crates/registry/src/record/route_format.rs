//! How a [`RouteSource`] is stored, so that an older router never serves it with less protection.
//!
//! All options are in `policy`. A router that cannot read all of them rejects every client. Hiding the record would not do: the route's
//! other sources, or a wildcard, would serve the name without the restriction. A new option therefore needs no new format.

use config::route::RoutePolicy;
use daemon::stored::{Migration, Migrations};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use super::{RouteSource, format_of};

const MIGRATIONS: Migrations = Migrations(&[
    Migration::Adds("`weights`, `passthrough` and `allow`"),
    Migration::Adds("`tls.client_certificate`"),
    Migration::Rewrites(gather_policy),
]);

/// Up to format 3, the only option is `allow`, and the name of the endpoints' field depends on the route's protections.
fn gather_policy(record: &mut Value) {
    let Some(fields) = record.as_object_mut() else {
        return;
    };
    if let Some(endpoints) = fields
        .remove("endpoints")
        .or_else(|| fields.remove("mutual_tls_endpoints"))
    {
        fields.insert("restricted_endpoints".to_owned(), endpoints);
    }
    if let Some(allow) = fields.remove("allow").filter(|it| !it.is_null()) {
        fields.insert("policy".to_owned(), json!({"allow": allow}));
    }
}

impl RouteSource {
    /// As [`super::is_newer`], for the record of a route.
    #[must_use]
    pub fn is_newer(value: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Stored {
            policy: Value,
        }
        let stored = serde_json::from_slice::<Stored>(value);
        format_of(value) > MIGRATIONS.newest().into()
            || stored.is_ok_and(|it| RoutePolicy::from_json(&it.policy).is_err())
    }
}

/// Writes [`RouteSource::policy`], with the format.
pub(super) fn serialize<S: Serializer>(policy: &RoutePolicy, output: S) -> Result<S::Ok, S::Error> {
    // A router that is older than `policy` goes by `allow`.
    json!({"format": MIGRATIONS.newest(), "allow": [], "policy": policy}).serialize(output)
}

/// Reads [`RouteSource::policy`].
pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<RoutePolicy, D::Error> {
    #[derive(Deserialize)]
    struct Stored {
        policy: Option<Value>,
    }
    Ok(super::options_or_closed(Stored::deserialize(input)?.policy))
}

// `Self::serialize` and `Self::deserialize` below are the derived functions: see `remote = "Self"`.
impl Serialize for RouteSource {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for RouteSource {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut record = Value::deserialize(deserializer)?;
        let format = u32::deserialize(&record["format"]).unwrap_or(1);
        MIGRATIONS.apply(format, &mut record);
        Self::deserialize(&record).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_format_is_read_and_the_newest_is_written() {
        let (endpoints, allow) = (json!(["10.0.0.1:1"]), json!(["10.0.0.0/8"]));
        let restricted = json!({"allow": allow});
        for (stored, policy) in [
            (json!({"endpoints": endpoints}), &json!({})),
            (
                json!({"format": 2, "restricted_endpoints": endpoints, "allow": allow}),
                &restricted,
            ),
            (
                json!({"format": 3, "mutual_tls_endpoints": endpoints, "allow": allow}),
                &restricted,
            ),
        ] {
            let source: RouteSource = serde_json::from_value(stored).unwrap();
            let written = json!(source);
            assert_eq!(
                written,
                json!({"format": 4, "restricted_endpoints": endpoints, "allow": [], "policy": policy})
            );
            assert!(!RouteSource::is_newer(written.to_string().as_bytes()));
            assert_eq!(
                serde_json::from_value::<RouteSource>(written).unwrap(),
                source
            );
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
}
