//! The kinds of field that hold a duration or a size.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::MAX_DURATION;
use crate::document::{Node, Value};
use crate::error::InvalidValue;
use crate::net::amount::{BYTES, HOUR, TIME, Units, millis, parse_millis, parse_size};
use crate::reader::{Kind, Reader};

/// A duration within bounds, written with units.
#[derive(Clone, Debug)]
pub struct DurationKind(Bounds);

/// A duration from 1 ms to 24 h. Its usual values are those of a network timeout: 100 ms to 1 h.
#[must_use]
pub fn duration() -> DurationKind {
    let allowed = millis(&(Duration::from_millis(1)..=MAX_DURATION));
    DurationKind(Bounds::new(allowed)).usually(Duration::from_millis(100), HOUR)
}

impl DurationKind {
    /// Sets other bounds, both inclusive, and makes all values within them usual.
    #[must_use]
    pub fn within(mut self, least: Duration, most: Duration) -> Self {
        self.0.allowed = millis(&(least..=most));
        self.usually(least, most)
    }

    /// Sets the values that errors suggest. Others get a warning, because their unit is probably wrong.
    #[must_use]
    pub fn usually(mut self, least: Duration, most: Duration) -> Self {
        self.0.usual = millis(&(least..=most));
        self
    }

    /// Also accepts 0, which then means "none".
    #[must_use]
    pub fn or_zero(mut self) -> Self {
        self.0.allows_zero = true;
        self
    }
}

impl Kind for DurationKind {
    type Value = Duration;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Duration> {
        let millis = self
            .0
            .read(node, reader, "a duration", TIME, parse_millis)?;
        Some(Duration::from_millis(millis))
    }

    fn schema(&self) -> Json {
        let mut schema =
            json!({"type": "string", "pattern": "^([0-9]+(\\.[0-9]+)? *[A-Za-z]+ *)+$"});
        if self.0.allows_zero {
            schema = json!({"anyOf": [schema, {"const": 0}, {"const": "0"}]});
        }
        schema["title"] = "Duration".into();
        schema
    }
}

/// A size in bytes within bounds, written with a unit.
#[derive(Clone, Debug)]
pub struct SizeKind(Bounds);

/// A size in bytes within bounds, both inclusive.
#[must_use]
pub fn size(least: u64, most: u64) -> SizeKind {
    SizeKind(Bounds::new(least..=most))
}

impl SizeKind {
    /// As [`DurationKind::usually`].
    #[must_use]
    pub fn usually(mut self, least: u64, most: u64) -> Self {
        self.0.usual = least..=most;
        self
    }
}

impl Kind for SizeKind {
    type Value = u64;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<u64> {
        self.0.read(node, reader, "a size", BYTES, parse_size)
    }

    fn schema(&self) -> Json {
        json!({"title": "Size", "type": "string", "pattern": "^[0-9]+(\\.[0-9]+)? *([KMGTkmgt][Ii][Bb]?|[Bb][A-Za-z]*) *$"})
    }
}

/// In milliseconds or bytes.
#[derive(Clone, Debug)]
struct Bounds {
    allowed: RangeInclusive<u64>,
    usual: RangeInclusive<u64>,
    allows_zero: bool,
}

impl Bounds {
    fn new(allowed: RangeInclusive<u64>) -> Self {
        Self {
            usual: allowed.clone(),
            allowed,
            allows_zero: false,
        }
    }

    fn read(
        &self,
        node: &Node,
        reader: &mut Reader,
        expected: &str,
        units: Units,
        parse: fn(&str) -> Result<u64, InvalidValue>,
    ) -> Option<u64> {
        let span = |it: &RangeInclusive<u64>| {
            format!(
                "from {} to {}",
                units.format(*it.start()),
                units.format(*it.end())
            )
        };
        let zero = if self.allows_zero {
            ", or 0 for none"
        } else {
            ""
        };
        let text = match (&node.value, &node.written) {
            (Value::Integer(number), _) => &number.to_string(),
            (Value::Text(text), _) | (_, Some(text)) => text,
            _ => {
                reader.refuse_type(node, &format!("{expected} {}", span(&self.usual)));
                return None;
            }
        };
        let parsed = if text == "0" { Ok(0) } else { parse(text) };
        let reason = match parsed {
            Ok(0) if self.allows_zero => return Some(0),
            Ok(value) if self.allowed.contains(&value) => {
                if !self.usual.contains(&value) {
                    let side = if value < *self.usual.start() {
                        "low"
                    } else {
                        "high"
                    };
                    let reason = InvalidValue::new(format!("{text} is unusually {side}"));
                    let help = format!("check the unit: usual values are {}", span(&self.usual));
                    reader.warn(node.position, reason.help(help));
                }
                return Some(value);
            }
            Ok(value) => InvalidValue::new(format!(
                "must be {}{zero}, found {}",
                span(&self.allowed),
                units.format(value)
            )),
            Err(reason) if reason.help.is_some() => reason,
            Err(reason) => reason.help(units.advice(text, &self.usual) + zero),
        };
        reader.refuse(node.position, reason);
        None
    }
}
