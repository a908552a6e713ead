//! A YAML tree that can be edited and written back without changing what its other values mean.
//!
//! YAML libraries disagree on the type of a plain scalar such as `yEs`, `010` or `1234e5678`. This tree therefore resolves no types:
//! a scalar keeps its text, its tag and whether it was quoted, and a merge key keeps its position. Any program reads the same
//! values from the written file as from the original. Comments are dropped, and aliases are replaced by copies.

mod parse;

use config::yaml;
use serde_json::Value;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum YamlNode {
    Scalar(YamlScalar),
    Sequence(Vec<YamlNode>),
    Mapping(YamlMapping),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct YamlScalar {
    text: String,
    is_plain: bool,
    /// The tag as it is written, such as `!!binary`.
    tag: Option<String>,
}

/// The entries of a mapping, in the order of the file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct YamlMapping(Vec<(YamlScalar, YamlNode)>);

impl YamlMapping {
    /// Looks into merged mappings as well. As in kubectl, a later entry overrides an earlier one, even if the later one is merged.
    pub(super) fn get(&self, name: &str) -> Option<&YamlNode> {
        self.0.iter().rev().find_map(|(key, value)| match value {
            _ if !key.is_merge_key() => (key.text == name).then_some(value),
            YamlNode::Sequence(merged) => {
                merged.iter().find_map(|node| node.as_mapping()?.get(name))
            }
            merged => merged.as_mapping()?.get(name),
        })
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        match self.get(name)? {
            YamlNode::Scalar(scalar) => Some(&scalar.text),
            _ => None,
        }
    }

    /// Sets a value, unless the current one differs from it only in quotes and in the order of keys.
    pub(super) fn set(&mut self, name: &str, value: YamlNode) {
        if self
            .get(name)
            .is_some_and(|current| current.has_same_texts(&value))
        {
            return;
        }
        let mut after_merges = self
            .0
            .iter_mut()
            .rev()
            .take_while(|(key, _)| !key.is_merge_key());
        match after_merges.find(|(key, _)| key.text == name) {
            Some((_, current)) => *current = value,
            None => {
                self.0.retain(|(key, _)| key.text != name);
                self.0.push((YamlScalar::string(name), value));
            }
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.retain(|(key, _)| key.text != name);
    }

    /// Returns the document, or `None` if reading it would not give this tree again.
    pub(super) fn to_yaml(&self) -> Option<String> {
        let mut text = String::new();
        self.write(&mut text, "", 0);
        text.push('\n');
        Self::parse(&text)
            .is_ok_and(|read| read == *self)
            .then_some(text)
    }

    /// Writes `lead` before the first key, and starts a new line for each further one.
    fn write(&self, text: &mut String, lead: &str, depth: usize) {
        let line = new_line(depth);
        for (index, (key, value)) in self.0.iter().enumerate() {
            text.push_str(if index == 0 { lead } else { &line });
            text.push_str(&key.to_yaml());
            text.push(':');
            value.write(text, &new_line(depth + 1), depth + 1);
        }
    }
}

impl YamlNode {
    pub(super) fn string(text: &str) -> Self {
        Self::Scalar(YamlScalar::string(text))
    }

    pub(super) fn as_mapping(&self) -> Option<&YamlMapping> {
        match self {
            Self::Mapping(mapping) => Some(mapping),
            _ => None,
        }
    }

    pub(super) fn is_null(&self) -> bool {
        const NULLS: [&str; 5] = ["", "~", "null", "Null", "NULL"];
        matches!(self, Self::Scalar(scalar) if scalar.is_plain && NULLS.contains(&scalar.text.as_str()))
    }

    fn has_same_texts(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Scalar(own), Self::Scalar(other)) => own.text == other.text,
            (Self::Sequence(own), Self::Sequence(other)) => {
                own.len() == other.len()
                    && own
                        .iter()
                        .zip(other)
                        .all(|(own, other)| own.has_same_texts(other))
            }
            (Self::Mapping(own), Self::Mapping(other)) => {
                let is_in_other = |(key, value): &(YamlScalar, Self)| {
                    other
                        .get(&key.text)
                        .is_some_and(|other| value.has_same_texts(other))
                };
                own.0.len() == other.0.len() && own.0.iter().all(is_in_other)
            }
            _ => false,
        }
    }

    /// Writes what follows a colon or a dash. `lead` separates the content of a collection from that character.
    fn write(&self, text: &mut String, lead: &str, depth: usize) {
        match self {
            Self::Scalar(scalar) => {
                text.push_str(format!(" {}", scalar.to_yaml()).trim_end_matches(' '))
            }
            Self::Mapping(mapping) if mapping.0.is_empty() => text.push_str(" {}"),
            Self::Mapping(mapping) => mapping.write(text, lead, depth),
            Self::Sequence(items) if items.is_empty() => text.push_str(" []"),
            Self::Sequence(items) => {
                let line = new_line(depth);
                for (index, item) in items.iter().enumerate() {
                    text.push_str(if index == 0 { lead } else { &line });
                    text.push('-');
                    item.write(text, " ", depth + 1);
                }
            }
        }
    }
}

impl From<&Value> for YamlNode {
    fn from(value: &Value) -> Self {
        match value {
            Value::String(text) => Self::string(text),
            Value::Array(items) => Self::Sequence(items.iter().map(Self::from).collect()),
            Value::Object(fields) => {
                let entries = fields
                    .iter()
                    .map(|(key, value)| (YamlScalar::string(key), value.into()));
                Self::Mapping(YamlMapping(entries.collect()))
            }
            other => Self::Scalar(YamlScalar {
                text: other.to_string(),
                is_plain: true,
                tag: None,
            }),
        }
    }
}

impl YamlScalar {
    fn string(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            is_plain: yaml::can_be_plain(text),
            tag: None,
        }
    }

    fn is_merge_key(&self) -> bool {
        self.is_plain && self.text == "<<"
    }

    fn to_yaml(&self) -> String {
        let text = match self.is_plain {
            true => self.text.clone(),
            false => yaml::double_quoted(&self.text),
        };
        match &self.tag {
            Some(tag) => format!("{tag} {text}"),
            None => text,
        }
    }
}

fn new_line(depth: usize) -> String {
    format!("\n{}", "  ".repeat(depth))
}
