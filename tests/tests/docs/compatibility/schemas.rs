//! Compares two versions of a JSON Schema.
//!
//! Each schema is first expanded to a list of alternatives, which have at most one type and no `$ref`, `anyOf`, `oneOf` or `allOf`.
//! Every old alternative must then be covered by a new one, so the way in which a schema is written does not matter. A `pattern`
//! is not compared, because a change of its text does not tell whether it matches less.

mod tests;

use serde_json::{Value, json};

use super::{fields, items};

const LOWER_BOUNDS: [&str; 3] = ["minimum", "minLength", "minItems"];
const UPPER_BOUNDS: [&str; 3] = ["maximum", "maxLength", "maxItems"];

/// Who writes the data that a schema describes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Direction {
    /// The user writes it, so the schema must not demand more.
    Input,
    /// Gatehouse writes it, so the schema must not promise less.
    Output,
}

/// The breaking changes between two schemas that are documents of their own.
pub(super) fn breaks(place: &str, old: &Value, new: &Value, direction: Direction) -> Vec<String> {
    SchemaComparison::new(old, new, direction).breaks(place, old, new)
}

/// Compares the schemas of two documents, in which their references are resolved.
pub(super) struct SchemaComparison<'a> {
    old_document: &'a Value,
    new_document: &'a Value,
    direction: Direction,
    /// The pairs that are being compared. A recursive schema meets one of them again.
    ancestors: Vec<(Value, Value)>,
}

impl<'a> SchemaComparison<'a> {
    pub(super) fn new(
        old_document: &'a Value,
        new_document: &'a Value,
        direction: Direction,
    ) -> Self {
        Self {
            old_document,
            new_document,
            direction,
            ancestors: Vec::new(),
        }
    }

    /// Describes each breaking change. `new` is null if the schema no longer exists.
    pub(super) fn breaks(&mut self, place: &str, old: &Value, new: &Value) -> Vec<String> {
        if new.is_null() {
            return vec![format!("{place} was removed")];
        }
        let pair = (old.clone(), new.clone());
        if self.ancestors.contains(&pair) {
            return Vec::new();
        }
        self.ancestors.push(pair);
        let old = alternatives(self.old_document, old);
        let new = alternatives(self.new_document, new);
        let mut found = Vec::new();
        for alternative in &old {
            found.extend(self.uncovered(place, alternative, &new));
        }
        if self.direction == Direction::Output {
            let added = new
                .iter()
                .filter(|new| !old.iter().any(|old| includes_type(old, new)));
            found.extend(added.map(|new| format!("{place} can now have the type {}", new["type"])));
        }
        self.ancestors.pop();
        found
    }

    /// The breaks between an old alternative and the new one that is most like it.
    fn uncovered(&mut self, place: &str, old: &Value, new: &[Value]) -> Vec<String> {
        let candidates = new.iter().filter(|new| includes_type(new, old));
        if let Some(values) = old["enum"].as_array() {
            let is_listed = |value: &Value| {
                candidates
                    .clone()
                    .any(|new| new["enum"].is_null() || items(&new["enum"]).contains(value))
            };
            let lost = values.iter().filter(|value| !is_listed(value));
            return lost
                .map(|value| format!("{place} has lost the value {value}"))
                .collect();
        }
        candidates
            .map(|new| self.changes(place, old, new))
            .min_by_key(Vec::len)
            .unwrap_or_else(|| vec![format!("{place} has lost the type {}", old["type"])])
    }

    fn changes(&mut self, place: &str, old: &Value, new: &Value) -> Vec<String> {
        let mut found = match self.direction {
            Direction::Input => new_demands(place, old, new),
            Direction::Output => required_only_by(old, new)
                .map(|name| format!("{place} may now lack {name}"))
                .collect(),
        };
        for (name, field) in fields(&old["properties"]) {
            found.extend(self.breaks(&format!("{place}.{name}"), field, &new["properties"][name]));
        }
        let anything = json!(true);
        for keyword in ["items", "additionalProperties", "propertyNames"] {
            let [old, new] = [old, new].map(|schema| schema.get(keyword).unwrap_or(&anything));
            if old.is_object() || self.direction == Direction::Input && old != new {
                found.extend(self.breaks(&format!("{place}.({keyword})"), old, new));
            }
        }
        found
    }
}

fn new_demands(place: &str, old: &Value, new: &Value) -> Vec<String> {
    let mut found = Vec::from_iter(
        required_only_by(new, old).map(|name| format!("{place} now requires {name}")),
    );
    for keyword in LOWER_BOUNDS.into_iter().chain(UPPER_BOUNDS) {
        if is_stricter(keyword, &new[keyword], &old[keyword]) {
            found.push(format!("{place} now has the {keyword} {}", new[keyword]));
        }
    }
    if new["enum"].is_array() {
        found.push(format!("{place} now accepts only {}", new["enum"]));
    }
    found
}

fn is_stricter(keyword: &str, bound: &Value, other: &Value) -> bool {
    match (bound.as_f64(), other.as_f64()) {
        (Some(bound), Some(other)) if LOWER_BOUNDS.contains(&keyword) => bound > other,
        (Some(bound), Some(other)) => bound < other,
        (bound, _) => bound.is_some(),
    }
}

fn required_only_by<'a>(schema: &'a Value, other: &'a Value) -> impl Iterator<Item = &'a Value> {
    items(&schema["required"])
        .iter()
        .filter(|name| !items(&other["required"]).contains(name))
}

fn includes_type(wide: &Value, narrow: &Value) -> bool {
    wide["type"].is_null()
        || wide["type"] == narrow["type"]
        || wide["type"] == "number" && narrow["type"] == "integer"
}

/// Follows a `$ref` within its document.
pub(super) fn target<'a>(document: &'a Value, object: &Value) -> Option<&'a Value> {
    let reference = object["$ref"].as_str()?;
    Some(
        document
            .pointer(reference.trim_start_matches('#'))
            .expect(reference),
    )
}

fn alternatives(document: &Value, schema: &Value) -> Vec<Value> {
    if let Some(allows_anything) = schema.as_bool() {
        return Vec::from_iter(allows_anything.then(|| json!({})));
    }
    for keyword in [
        "not",
        "if",
        "dependentRequired",
        "patternProperties",
        "prefixItems",
    ] {
        assert!(
            schema.get(keyword).is_none(),
            "the comparison of schemas does not know `{keyword}`: add it"
        );
    }
    // A value must match one alternative of each of these lists.
    let conjuncts = items(&schema["allOf"])
        .iter()
        .chain(target(document, schema));
    let mut conditions = Vec::from_iter(conjuncts.map(|part| alternatives(document, part)));
    for choices in ["anyOf", "oneOf"]
        .into_iter()
        .filter_map(|keyword| schema[keyword].as_array())
    {
        conditions.push(
            choices
                .iter()
                .flat_map(|choice| alternatives(document, choice))
                .collect(),
        );
    }
    let mut own = schema.clone();
    if let Some(types) = schema["type"].as_array() {
        own["type"] = Value::Null;
        conditions.push(types.iter().map(|name| json!({"type": name})).collect());
    }
    if let Some(value) = schema.get("const") {
        own["enum"] = json!([value]);
    }
    if let Some(values) = own["enum"].as_array() {
        let of_type = |name: &str| {
            let values = Vec::from_iter(values.iter().filter(|value| type_of(value) == name));
            json!({"type": name, "enum": values})
        };
        let types = std::collections::BTreeSet::from_iter(values.iter().map(type_of));
        conditions.push(types.into_iter().map(of_type).collect());
    }
    conditions.iter().fold(vec![own], |so_far, choices| {
        so_far
            .iter()
            .flat_map(|first| {
                choices
                    .iter()
                    .filter_map(move |second| intersection(first, second))
            })
            .collect()
    })
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The alternative that matches what both match, or `None` if their types exclude each other.
fn intersection(first: &Value, second: &Value) -> Option<Value> {
    let mut both = first.clone();
    if includes_type(first, second) {
        both["type"] = second["type"].clone();
    } else if !includes_type(second, first) {
        return None;
    }
    let all_of = |first: &Value, second: &Value| match first {
        Value::Null => second.clone(),
        _ => json!({"allOf": [first, second]}),
    };
    for (keyword, value) in fields(second) {
        let own = &first[keyword];
        match keyword.as_str() {
            "properties" => {
                for (name, field) in fields(value) {
                    both[keyword][name] = all_of(&own[name], field);
                }
            }
            "items" | "additionalProperties" | "propertyNames" => {
                both[keyword] = all_of(own, value)
            }
            "required" => both[keyword] = [items(own), items(value)].concat().into(),
            "enum" if own.is_array() => {
                both[keyword] = items(own)
                    .iter()
                    .filter(|item| items(value).contains(item))
                    .cloned()
                    .collect();
            }
            _ if own.is_null() || is_stricter(keyword, value, own) => both[keyword] = value.clone(),
            _ => {}
        }
    }
    Some(both)
}
