//! serde also reads a struct from an array of its fields, and a unit variant from `{"name": null}`. The API's schema has neither.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Error, Value};

/// Checks that `body` has objects and strings wherever the schema of `T` has them.
pub(super) fn check<T: DeserializeOwned>(body: &Value) -> Result<(), Error> {
    T::deserialize(Strict(body)).map(drop)
}

struct Strict<'a>(&'a Value);

impl<'de> IntoDeserializer<'de, Error> for Strict<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Strict<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => {
                visitor.visit_seq(SeqDeserializer::new(items.iter().map(Strict)))
            }
            Value::Object(fields) => {
                let fields = fields.iter().map(|(name, it)| (name.as_str(), Strict(it)));
                visitor.visit_map(MapDeserializer::new(fields))
            }
            scalar => scalar.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.0.is_array() {
            let fields = fields.join(", ");
            return Err(Error::custom(format!(
                "expected an object with the fields {fields}, found an array"
            )));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut fields = self.0.as_object().into_iter().flatten();
        if let Some((variant, _)) = fields.find(|(_, it)| it.is_null()) {
            return Err(Error::custom(format!(
                "expected the string \"{variant}\", found an object"
            )));
        }
        self.0.deserialize_enum(name, variants, visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use registry_client::limits::LimitsSpec;
    use registry_client::types::{RouteSpec, TokenSpec};
    use serde_json::json;

    use super::*;

    #[test]
    fn arrays_in_place_of_objects_are_refused_at_any_depth() {
        let limits = |it: Value| check::<LimitsSpec>(&it).is_ok();
        assert!(limits(json!({"per_upstream": {}})));
        assert!(!limits(json!({"per_upstream": [null, null]})));
        assert!(!limits(json!([])));
        let token =
            |scope: Value| check::<TokenSpec>(&json!({"tenant": "a", "scope": scope})).is_ok();
        assert!(token(json!({"instance": "w1", "addresses": ["10.0.0.1"]})) && token(Value::Null));
        assert!(!token(json!(["w1"])));
    }

    #[test]
    fn a_choice_without_a_value_is_a_string() {
        let route = |trust: Value| {
            let tls = json!({"server_name": "a", "trust": trust});
            check::<RouteSpec>(&json!({"endpoints": ["10.0.0.1:80"], "tls": tls})).is_ok()
        };
        assert!(route(json!("system")) && route(json!({"ca-pem": "text"})));
        assert!(!route(json!({"system": null})));
    }
}
