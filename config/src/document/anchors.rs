//! Anchors, aliases and merge keys, within a budget: nested aliases could otherwise expand a small file to gigabytes.

use std::collections::{HashMap, HashSet};

use super::{Entry, MAX_BYTES, MAX_DEPTH, Node, Value};
use crate::error::InvalidValue;

/// The key whose value is merged into its mapping (yaml.org/type/merge.html).
const MERGE: &str = "<<";

/// What a value costs beside its text. Written out, it would take about as many bytes.
const NODE_BYTES: usize = 4;

/// The anchored values so far, by the parser's numbers.
#[derive(Default)]
pub(super) struct Anchors {
    values: HashMap<usize, (Node, Size)>,
    copied_bytes: usize,
}

#[derive(Clone, Copy)]
struct Size {
    bytes: usize,
    depth: usize,
}

impl Anchors {
    /// Keeps a complete value.
    pub(super) fn define(&mut self, anchor: usize, node: &Node) -> Result<(), InvalidValue> {
        let size = size(node);
        self.charge(size)?;
        self.values.insert(anchor, (node.clone(), size));
        Ok(())
    }

    /// The value of an alias that is `depth` levels deep.
    pub(super) fn resolve(&mut self, anchor: usize, depth: usize) -> Result<Node, InvalidValue> {
        let Some(&(_, size)) = self.values.get(&anchor) else {
            return Err(InvalidValue::new(
                "the alias is inside the value that it refers to",
            ));
        };
        if depth + size.depth > MAX_DEPTH {
            return Err(InvalidValue::new(format!(
                "is nested deeper than {MAX_DEPTH} levels"
            )));
        }
        self.charge(size)?;
        Ok(self.values[&anchor].0.clone())
    }

    fn charge(&mut self, size: Size) -> Result<(), InvalidValue> {
        self.copied_bytes += size.bytes;
        if self.copied_bytes > MAX_BYTES {
            return Err(
                InvalidValue::new("anchors and aliases copy more than 1 MiB")
                    .help("use fewer or smaller ones"),
            );
        }
        Ok(())
    }
}

/// The recursion ends at [`MAX_DEPTH`].
fn size(node: &Node) -> Size {
    let of_all = |children: &mut dyn Iterator<Item = (usize, &Node)>| {
        children.fold(
            Size {
                bytes: NODE_BYTES,
                depth: 1,
            },
            |all, (key_bytes, child)| {
                let own = size(child);
                Size {
                    bytes: all.bytes + key_bytes + own.bytes,
                    depth: all.depth.max(own.depth + 1),
                }
            },
        )
    };
    let text = match &node.value {
        Value::Sequence(items) => return of_all(&mut items.iter().map(|it| (0, it))),
        Value::Mapping(entries) => {
            return of_all(&mut entries.iter().map(|it| (it.key.len(), &it.value)));
        }
        Value::Text(text) => Some(text),
        _ => node.written.as_ref(),
    };
    Size {
        bytes: NODE_BYTES + text.map_or(0, String::len),
        depth: 0,
    }
}

/// Replaces a mapping's merge key by the fields of its value. The mapping's own fields win, then those of earlier mappings.
/// Returns the merged values that are not mappings.
pub(super) fn merge(entries: &mut Vec<Entry>) -> Vec<Node> {
    let Some(index) = entries.iter().position(|it| it.key == MERGE) else {
        return Vec::new();
    };
    let merged = entries.remove(index).value;
    let sources = match merged.value {
        Value::Sequence(items) => items,
        _ => vec![merged],
    };
    let mut keys: HashSet<String> = entries.iter().map(|it| it.key.clone()).collect();
    let mut others = Vec::new();
    for source in sources {
        match source.value {
            Value::Mapping(fields) => {
                entries.extend(fields.into_iter().filter(|it| keys.insert(it.key.clone())))
            }
            Value::Refused => {}
            _ => others.push(source),
        }
    }
    others
}
