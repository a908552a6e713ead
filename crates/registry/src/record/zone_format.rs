//! How a [`Zone`]'s options are written.
//!
//! Format 2 adds `options`. An older router does not enforce them, and neither replaces the zone nor evicts its routes.
//! Hiding the zone from it would reject the tenant's announcements. A router that cannot read an option rejects every client.

use config::route::RoutePolicy;
use serde::{Deserialize, Deserializer, Serialize as _, Serializer};
use serde_json::{Value, json};

use super::{Zone, format_of};

const FORMAT: u64 = 2;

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
        format_of(value) > FORMAT || options.is_some_and(|it| RoutePolicy::from_json(&it).is_err())
    }
}

pub(super) fn serialize<S: Serializer>(
    options: &RoutePolicy,
    output: S,
) -> Result<S::Ok, S::Error> {
    match options.is_empty() {
        true => json!({}).serialize(output),
        false => json!({"format": FORMAT, "options": options}).serialize(output),
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<RoutePolicy, D::Error> {
    let Some(options) = Stored::deserialize(input)?.options else {
        return Ok(RoutePolicy::default());
    };
    Ok(RoutePolicy::from_json(&options).unwrap_or_else(|_| RoutePolicy::allowing(&[])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_zone_with_options_has_format_2_and_an_unknown_option_allows_no_client() {
        let plain = json!({"addresses": ["10.0.0.0/8"]});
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
