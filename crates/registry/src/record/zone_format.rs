//! How a [`Zone`]'s options are written.
//!
//! A router that cannot read an option rejects every client. Hiding the zone from it would reject the tenant's announcements.

use config::route::RoutePolicy;
use daemon::stored::{Migration, Migrations};
use serde::{Deserialize, Deserializer, Serialize as _, Serializer};
use serde_json::{Value, json};

use super::{Zone, format_of};

const MIGRATIONS: Migrations = Migrations(&[Migration::Adds("`options`")]);

#[derive(Deserialize)]
struct Stored {
    options: Option<Value>,
}

impl Zone {
    /// As [`super::is_newer`], for the record of a zone.
    #[must_use]
    pub fn is_newer(value: &[u8]) -> bool {
        let options = serde_json::from_slice(value)
            .ok()
            .and_then(|it: Stored| it.options);
        format_of(value) > MIGRATIONS.newest().into()
            || options.is_some_and(|it| RoutePolicy::from_json(&it).is_err())
    }
}

pub(super) fn serialize<S: Serializer>(
    options: &RoutePolicy,
    output: S,
) -> Result<S::Ok, S::Error> {
    json!({"format": MIGRATIONS.newest(), "options": options}).serialize(output)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<RoutePolicy, D::Error> {
    Ok(super::options_or_closed(
        Stored::deserialize(input)?.options,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_written_in_format_2_and_an_unknown_option_allows_no_client() {
        let first: Zone = serde_json::from_value(json!({"addresses": ["10.0.0.0/8"]})).unwrap();
        let plain = json!({"addresses": ["10.0.0.0/8"], "format": 2, "options": {}});
        assert_eq!(json!(first), plain);
        let mut restricted =
            json!({"addresses": ["10.0.0.0/8"], "format": 2, "options": {"deny": ["10.0.0.1"]}});
        for stored in [&plain, &restricted] {
            let zone: Zone = serde_json::from_value(stored.clone()).unwrap();
            assert_eq!(json!(zone), *stored);
            assert!(!Zone::is_newer(stored.to_string().as_bytes()));
        }
        restricted["options"]["countries"] = json!(["nz"]);
        assert!(Zone::is_newer(restricted.to_string().as_bytes()));
        let zone: Zone = serde_json::from_value(restricted).unwrap();
        let last_known: Zone = serde_json::from_value(json!(zone)).unwrap();
        assert_eq!(last_known.options, RoutePolicy::allowing(&[]));
    }
}
