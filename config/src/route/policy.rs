//! A route's options: parsed, written, compared and merged here, wherever the route comes from.

mod options;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value, json};

pub use options::RouteOptions;

use super::AddressList;
use crate::error::InvalidValue;
use crate::net::IpRange;
use crate::reader::{self, Fields, Mapping};

/// The options of a route, behind one pointer that is null if there are none.
///
/// In JSON they are fields of the route itself: use `#[serde(flatten)]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutePolicy(Option<Arc<RouteOptions>>);

impl RoutePolicy {
    /// Whether no option is set.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// A policy that has only an allow list. An empty list rejects every client.
    #[must_use]
    pub fn allowing(ranges: &[IpRange]) -> Self {
        Self::from(RouteOptions {
            allow: Some(AddressList::new(ranges)),
            ..RouteOptions::NONE
        })
    }

    /// Parses a JSON object by the rules of route files.
    ///
    /// # Errors
    /// The first option that is unknown or invalid.
    pub fn from_json(options: &Value) -> Result<Self, InvalidValue> {
        reader::read_json(options)
    }

    /// The policy of a route with these sources, with its address lists sorted. No source can lift another's
    /// restriction. Where values cannot be combined, the first source wins.
    pub fn merge<'a>(sources: impl IntoIterator<Item = &'a Self>) -> Self {
        let sources: Vec<_> = sources
            .into_iter()
            .filter_map(|it| it.0.as_deref())
            .collect();
        RouteOptions::merged(&sources).into()
    }

    /// Deserializes a policy in a registry's response, to display it. Merged lists may have any length, and
    /// options of a newer version are skipped.
    ///
    /// # Errors
    /// If the input is not an object.
    pub fn deserialize_reported<'de, D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let mut fields = own_fields(input)?;
        let [allow, deny] = ["allow", "deny"].map(|name| {
            let ranges: Vec<IpRange> = serde_json::from_value(fields.remove(name)?).ok()?;
            Some(AddressList::new(&ranges))
        });
        fields
            .retain(|name, value| reader::read_json::<RouteOptions>(&json!({name: value})).is_ok());
        let others = reader::read_json(&fields.into()).map_err(D::Error::custom)?;
        Ok(Self::from(RouteOptions {
            allow,
            deny,
            ..others
        }))
    }
}

impl From<RouteOptions> for RoutePolicy {
    fn from(options: RouteOptions) -> Self {
        Self((options != RouteOptions::NONE).then(|| Arc::new(options)))
    }
}

impl Deref for RoutePolicy {
    type Target = RouteOptions;

    #[inline]
    fn deref(&self) -> &RouteOptions {
        static NONE: RouteOptions = RouteOptions::NONE;
        self.0.as_deref().unwrap_or(&NONE)
    }
}

impl Mapping for RoutePolicy {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let options = RouteOptions::fields(f)?;
        let limit = options
            .client_requests_per_second
            .or(options.client_connections);
        if options.client_ipv6_prefix.is_some() && limit.is_none() {
            let reason = InvalidValue::new("has no effect without a limit per client");
            let help = "set `client_requests_per_second` or `client_connections`";
            f.refuse("client_ipv6_prefix", reason.help(help));
        }
        if options.client_request_burst.is_some() && options.client_requests_per_second.is_none() {
            let reason = InvalidValue::new("has no effect without a request rate");
            f.refuse(
                "client_request_burst",
                reason.help("set `client_requests_per_second`"),
            );
        }
        Some(options.into())
    }
}

impl Serialize for RoutePolicy {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.collect_map(self.0.iter().flat_map(|it| it.entries()))
    }
}

impl<'de> Deserialize<'de> for RoutePolicy {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Self::from_json(&own_fields(input)?.into()).map_err(D::Error::custom)
    }
}

/// The options that are not null. Asking for a struct leaves all other fields to the type that a policy is flattened
/// into, so that its `deny_unknown_fields` still works.
fn own_fields<'de, D: Deserializer<'de>>(input: D) -> Result<Map<String, Value>, D::Error> {
    struct Collect;

    impl<'de> Visitor<'de> for Collect {
        type Value = Map<String, Value>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object of route options")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Self::Value, A::Error> {
            let mut fields = Map::new();
            while let Some((name, value)) = input.next_entry::<String, Value>()? {
                if fields.contains_key(&name) {
                    return Err(A::Error::custom(format!("duplicate field `{name}`")));
                }
                fields.insert(name, value);
            }
            fields.retain(|_, value| !value.is_null());
            Ok(fields)
        }
    }

    input.deserialize_struct("RoutePolicy", RouteOptions::NAMES, Collect)
}
