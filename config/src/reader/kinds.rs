//! The kinds of value that fields are declared with.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use serde_json::{Value as Json, json};

use super::fields::with_nearest;
pub use super::paths::{FilePath, PathKind};
use super::{Fields, Kind, Mapping, Reader};
use crate::document::{Node, Position, Value};
use crate::error::{InvalidValue, quoted};

/// A value with its place, for checks that compare it with others later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed<T> {
    /// The value.
    pub value: T,
    /// Where it begins.
    pub position: Position,
    /// Its field path.
    pub field: String,
}

/// `true` or `false`.
#[derive(Clone, Copy, Debug)]
pub struct Boolean;

impl Kind for Boolean {
    type Value = bool;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<bool> {
        match &node.value {
            Value::Bool(value) => Some(*value),
            Value::Text(text) => {
                let expected = format!(
                    "expected `true` or `false`, found the string {}",
                    quoted(text)
                );
                let reason = InvalidValue::new(expected);
                let reason = match boolean_meant_by(text) {
                    Some(meant) => reason.help(format!("write `{meant}`, without quotes")),
                    None => reason,
                };
                reader.refuse(node.position, reason);
                None
            }
            _ => {
                reader.refuse_type(node, "`true` or `false`");
                None
            }
        }
    }

    fn schema(&self) -> Json {
        json!({ "type": "boolean" })
    }
}

fn boolean_meant_by(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "on" | "true" | "enabled" => Some(true),
        "no" | "off" | "false" | "disabled" | "none" => Some(false),
        _ => None,
    }
}

/// A whole number within a range.
#[derive(Clone, Debug)]
pub struct Integer(RangeInclusive<u64>);

/// A whole number within a range.
#[must_use]
pub fn integer(range: RangeInclusive<u64>) -> Integer {
    Integer(range)
}

impl Kind for Integer {
    type Value = u64;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<u64> {
        let (low, high) = (self.0.start(), self.0.end());
        let Value::Integer(value) = node.value else {
            let expected = format!("an integer from {low} to {high}");
            match &node.value {
                Value::Text(text) if text.parse().is_ok_and(|it| self.0.contains(&it)) => {
                    let message = format!("expected {expected}, found {}", node.describe());
                    let reason = InvalidValue::new(message).help("write it without quotes");
                    reader.refuse(node.position, reason);
                }
                _ => reader.refuse_type(node, &expected),
            }
            return None;
        };
        let found = u64::try_from(value)
            .ok()
            .filter(|value| self.0.contains(value));
        if found.is_none() {
            let message = format!("must be from {low} to {high}, found {value}");
            reader.refuse(node.position, InvalidValue::new(message));
        }
        found
    }

    fn schema(&self) -> Json {
        json!({ "type": "integer", "minimum": self.0.start(), "maximum": self.0.end() })
    }
}

/// One of a few words.
#[derive(Clone, Copy, Debug)]
pub struct Choice<T: 'static>(&'static [(&'static str, T)]);

/// One of a few words, each with what it means.
#[must_use]
pub fn choice<T>(words: &'static [(&'static str, T)]) -> Choice<T> {
    Choice(words)
}

impl<T: Clone> Kind for Choice<T> {
    type Value = T;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<T> {
        let words: Vec<&str> = self.0.iter().map(|(word, _)| *word).collect();
        let listed: Vec<String> = words.iter().map(|word| format!("`{word}`")).collect();
        if let Value::Bool(meant) = node.value
            && let Some(word) = word_for(meant, &words)
        {
            let message = format!("expected the string `{word}`, found {}", node.describe());
            let help =
                format!("write \"{word}\" with the quotes: some tools parse it as a boolean");
            reader.refuse(node.position, InvalidValue::new(message).help(help));
            return None;
        }
        let known = |text: &str| match words.contains(&text) {
            true => Ok(()),
            false => Err(with_nearest(String::new(), text, &words)),
        };
        let text = text_of(
            node,
            reader,
            &format!("one of {}", listed.join(", ")),
            known,
        )?;
        let found = self.0.iter().find(|(word, _)| *word == text);
        if found.is_none() {
            let message = format!("unknown value {}", quoted(text));
            reader.refuse(node.position, with_nearest(message, text, &words));
        }
        found.map(|(_, value)| value.clone())
    }

    fn schema(&self) -> Json {
        let words: Vec<&str> = self.0.iter().map(|(word, _)| *word).collect();
        json!({ "type": "string", "enum": words })
    }
}

/// `true`, `false` or one of a few words.
#[derive(Clone, Copy, Debug)]
pub struct Switch<T: 'static> {
    /// What `false` means.
    pub off: T,
    /// What `true` means.
    pub on: T,
    /// The words.
    pub words: Choice<T>,
}

impl<T: Clone> Kind for Switch<T> {
    type Value = T;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<T> {
        let is_word = |text: &str| self.words.0.iter().any(|it| it.0 == text);
        let is_on = match &node.value {
            Value::Bool(value) => *value,
            Value::Text(text) if !is_word(text) && boolean_meant_by(text).is_some() => {
                Boolean.read(node, reader)?
            }
            _ => return self.words.read(node, reader),
        };
        Some(if is_on { &self.on } else { &self.off }.clone())
    }

    fn schema(&self) -> Json {
        json!({ "anyOf": [Boolean.schema(), self.words.schema()] })
    }
}

/// One of a few numbers.
#[derive(Clone, Copy, Debug)]
pub struct NumberChoice<T: 'static>(&'static [(u16, T)]);

/// One of a few numbers, each with what it means.
#[must_use]
pub fn number_choice<T>(numbers: &'static [(u16, T)]) -> NumberChoice<T> {
    NumberChoice(numbers)
}

impl<T: Clone> Kind for NumberChoice<T> {
    type Value = T;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<T> {
        let found = match node.value {
            Value::Integer(value) => self
                .0
                .iter()
                .find(|(number, _)| i128::from(*number) == value),
            _ => None,
        };
        if found.is_none() {
            let listed: Vec<String> = self
                .0
                .iter()
                .map(|(number, _)| number.to_string())
                .collect();
            reader.refuse_type(node, &format!("one of the numbers {}", listed.join(", ")));
        }
        found.map(|(_, value)| value.clone())
    }

    fn schema(&self) -> Json {
        let numbers: Vec<u16> = self.0.iter().map(|(number, _)| *number).collect();
        json!({ "type": "integer", "enum": numbers })
    }
}

/// Text that a function turns into a value.
#[derive(Clone, Copy, Debug)]
pub struct Text<T> {
    expected: &'static str,
    pattern: Option<&'static str>,
    parse: fn(&str) -> Result<T, InvalidValue>,
}

/// Text that `parse` turns into a value. `pattern` is a regular expression that every accepted
/// text matches; it is all that an editor knows.
#[must_use]
pub fn text<T>(
    expected: &'static str,
    pattern: Option<&'static str>,
    parse: fn(&str) -> Result<T, InvalidValue>,
) -> Text<T> {
    Text {
        expected,
        pattern,
        parse,
    }
}

impl<T> Kind for Text<T> {
    type Value = T;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<T> {
        let accepts = |text: &str| (self.parse)(text).map(drop);
        let text = text_of(node, reader, self.expected, accepts)?;
        match (self.parse)(text) {
            Ok(value) => Some(value),
            Err(reason) => {
                reader.refuse(node.position, reason);
                None
            }
        }
    }

    fn schema(&self) -> Json {
        match self.pattern {
            Some(pattern) => json!({ "type": "string", "pattern": pattern }),
            None => json!({ "type": "string" }),
        }
    }
}

/// Text, or one whole number that needs no unit or that YAML takes for a number.
#[derive(Clone, Copy, Debug)]
pub struct TextOrNumber<T> {
    /// How text is read.
    pub text: Text<T>,
    /// How a number is read.
    pub number: fn(u64) -> Result<T, InvalidValue>,
    /// The numbers that may be accepted.
    pub range: (u64, u64),
}

impl<T> Kind for TextOrNumber<T> {
    type Value = T;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<T> {
        let Value::Integer(value) = node.value else {
            return self.text.read(node, reader);
        };
        let parsed = u64::try_from(value)
            .map_err(|_| InvalidValue::new(format!("{value} is out of range")))
            .and_then(self.number);
        match parsed {
            Ok(value) => Some(value),
            Err(reason) => {
                reader.refuse(node.position, reason);
                None
            }
        }
    }

    fn schema(&self) -> Json {
        let (low, high) = self.range;
        json!({ "anyOf": [
            self.text.schema(),
            { "type": "integer", "minimum": low, "maximum": high },
        ] })
    }
}

/// Text, a number or a boolean, as it was written: a value that is passed to another program.
#[derive(Clone, Copy, Debug)]
pub struct Scalar;

impl Kind for Scalar {
    type Value = String;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<String> {
        match (&node.value, &node.written) {
            (Value::Text(text), _) | (_, Some(text)) => Some(text.clone()),
            _ => {
                reader.refuse_type(node, "a string, a number or a boolean");
                None
            }
        }
    }

    fn schema(&self) -> Json {
        json!({ "type": ["string", "number", "boolean"] })
    }
}

/// A value that remembers its place.
#[derive(Clone, Copy, Debug)]
pub struct PlacedKind<K>(K);

/// A value that remembers its place.
#[must_use]
pub fn placed<K: Kind>(kind: K) -> PlacedKind<K> {
    PlacedKind(kind)
}

impl<K: Kind> Kind for PlacedKind<K> {
    type Value = Placed<K::Value>;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Self::Value> {
        let value = self.0.read(node, reader)?;
        Some(Placed {
            value,
            position: node.position,
            field: reader.field(),
        })
    }

    fn schema(&self) -> Json {
        self.0.schema()
    }
}

/// A list of values of one kind.
#[derive(Clone, Debug)]
pub struct List<K> {
    item: K,
    length: RangeInclusive<usize>,
}

/// A list of values of one kind, of any length.
#[must_use]
pub fn list<K: Kind>(item: K) -> List<K> {
    List {
        item,
        length: 0..=usize::MAX,
    }
}

impl<K: Kind> List<K> {
    /// The same with bounds on the number of items.
    #[must_use]
    pub fn of_length(mut self, length: RangeInclusive<usize>) -> Self {
        self.length = length;
        self
    }
}

impl<K: Kind> Kind for List<K> {
    type Value = Vec<K::Value>;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Self::Value> {
        let Value::Sequence(items) = &node.value else {
            reader.refuse_type(node, "a list");
            return None;
        };
        if !self.length.contains(&items.len()) {
            let (low, high) = (self.length.start(), self.length.end());
            let (expected, most) = match (*low, *high) {
                (low, usize::MAX) => (format!("at least {low}"), low),
                (low, high) if low == high => (format!("exactly {low}"), low),
                (low, high) => (format!("{low} to {high}"), high),
            };
            let found = items.len();
            let message = format!("needs {expected} item{}, found {found}", plural(most));
            reader.refuse(node.position, InvalidValue::new(message));
            return None;
        }
        // Every item is read, also after a wrong one, so that all faults are found.
        let read: Vec<Option<K::Value>> = items
            .iter()
            .enumerate()
            .map(|(index, item)| reader.within_item(index, |reader| self.item.read(item, reader)))
            .collect();
        read.into_iter().collect()
    }

    fn schema(&self) -> Json {
        let mut schema = json!({ "type": "array", "items": self.item.schema() });
        if *self.length.start() > 0 {
            schema["minItems"] = (*self.length.start()).into();
        }
        if *self.length.end() < usize::MAX {
            schema["maxItems"] = (*self.length.end()).into();
        }
        schema
    }
}

/// A mapping whose names are free, read in the order of the file.
#[derive(Clone, Copy, Debug)]
pub struct Named<K> {
    pattern: &'static str,
    check: fn(&str) -> Result<(), InvalidValue>,
    item: K,
}

/// A mapping whose names are free within `check`; `pattern` is its regular expression.
#[must_use]
pub fn named<K: Kind>(
    pattern: &'static str,
    check: fn(&str) -> Result<(), InvalidValue>,
    item: K,
) -> Named<K> {
    Named {
        pattern,
        check,
        item,
    }
}

impl<K: Kind> Kind for Named<K> {
    type Value = Vec<(String, K::Value)>;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Self::Value> {
        let Value::Mapping(entries) = &node.value else {
            reader.refuse_type(node, "a mapping keyed by name");
            return None;
        };
        let read: Vec<Option<(String, K::Value)>> = entries
            .iter()
            .map(|entry| {
                reader.within(entry.key.clone(), |reader| {
                    let name = (self.check)(&entry.key);
                    let named = name.is_ok();
                    if let Err(reason) = name {
                        reader.refuse(entry.key_position, reason);
                    }
                    let value = self.item.read(&entry.value, reader)?;
                    named.then(|| (entry.key.clone(), value))
                })
            })
            .collect();
        read.into_iter().collect()
    }

    fn schema(&self) -> Json {
        json!({
            "type": "object",
            "additionalProperties": self.item.schema(),
            "propertyNames": { "pattern": self.pattern },
        })
    }
}

/// A section that the word `none` declines.
#[derive(Clone, Copy, Debug)]
pub struct Declinable<K>(pub K);

impl<K: Kind> Kind for Declinable<K> {
    type Value = Option<K::Value>;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Self::Value> {
        match &node.value {
            Value::Mapping(_) => self.0.read(node, reader).map(Some),
            Value::Text(word) if word == "none" => Some(None),
            _ => {
                reader.refuse_type(node, "`none` or a mapping of fields");
                None
            }
        }
    }

    fn schema(&self) -> Json {
        json!({ "anyOf": [self.0.schema(), choice(&[("none", ())]).schema()] })
    }
}

/// A mapping with declared fields.
#[derive(Debug)]
pub struct MappingKind<T>(PhantomData<fn() -> T>);

/// A mapping with the fields that `T` declares.
#[must_use]
pub fn mapping<T: Mapping>() -> MappingKind<T> {
    MappingKind(PhantomData)
}

impl<T: Mapping> Kind for MappingKind<T> {
    type Value = T;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<T> {
        let Value::Mapping(entries) = &node.value else {
            reader.refuse_type(node, "a mapping of fields");
            return None;
        };
        Fields::read(node.position, entries, reader)
    }

    fn schema(&self) -> Json {
        Fields::describe::<T>()
    }
}

/// Refuses items that stand twice, by a key; the second is the one that is named.
pub fn refuse_twice<T, Q: Ord>(
    fields: &mut Fields<'_>,
    items: &[Placed<T>],
    what: &str,
    key: impl Fn(&T) -> Q,
) {
    let mut seen: BTreeMap<Q, Position> = BTreeMap::new();
    for item in items {
        if let Some(first) = seen.get(&key(&item.value)) {
            let message = format!("{what} is listed twice; first in line {}", first.line);
            fields.refuse_item(item, InvalidValue::new(message));
        } else {
            seen.insert(key(&item.value), item.position);
        }
    }
}

/// The values without their places.
#[must_use]
pub fn values<T>(items: Vec<Placed<T>>) -> Vec<T> {
    items.into_iter().map(|item| item.value).collect()
}

fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// The word of a choice that YAML 1.1 takes for a boolean: what `bpf: off` becomes in some tools' hands.
fn word_for<'a>(meant: bool, words: &[&'a str]) -> Option<&'a str> {
    let alike: &[&str] = if meant {
        &["on", "yes"]
    } else {
        &["off", "no"]
    };
    words.iter().copied().find(|word| alike.contains(word))
}

/// The text of a node; numbers and booleans are not taken for text, since `1.20` would already be
/// `1.2`. Quotes are advised only around what would then be accepted.
pub(super) fn text_of<'a>(
    node: &'a Node,
    reader: &mut Reader,
    expected: &str,
    accepts: impl Fn(&str) -> Result<(), InvalidValue>,
) -> Option<&'a str> {
    if let Value::Text(text) = &node.value {
        return Some(text);
    }
    let Some(written) = &node.written else {
        reader.refuse_type(node, expected);
        return None;
    };
    let message = format!("expected {expected}, found {}", node.describe());
    let reason = InvalidValue::new(message);
    let shown = quoted(written);
    let reason = match accepts(written) {
        Ok(()) => reason.help(format!(
            "put quotes around it: \"{}\"",
            &shown[1..shown.len() - 1]
        )),
        Err(InvalidValue { help, .. }) => InvalidValue { help, ..reason },
    };
    reader.refuse(node.position, reason);
    None
}
