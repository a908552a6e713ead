//! From the parser's events to the tree, by an explicit stack: nesting costs no call depth.

use std::collections::HashMap;

use granit_parser::{ErrorKind, Event, Marker, Parser, ScalarStyle, ScanError, options};

use super::anchors::{self, Anchors};
use super::{Entry, MAX_BYTES, MAX_DEPTH, Node, Position, Value};
use super::{characters, scalar};
use crate::error::{Fault, InvalidValue, quoted, source_lines};

/// What became of a text: a tree if one could be built, and everything that was refused on the
/// way. A tree may come with faults; then the faults count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// The root; `None` if the text ends in the middle of something or holds nothing.
    pub root: Option<Node>,
    /// What was refused, in the order of the text.
    pub faults: Vec<Fault>,
}

/// Builds the tree of a text. Never panics, whatever the text holds.
#[must_use]
pub fn parse(text: &str) -> Document {
    let mut builder = Builder {
        stack: Vec::new(),
        open_anchors: Vec::new(),
        anchors: Anchors::default(),
        root: None,
        faults: Vec::new(),
    };
    builder.run(text);
    Document {
        root: builder.root,
        faults: builder.faults,
    }
}

struct Builder {
    stack: Vec<Frame>,
    /// The anchor of each open collection; 0 if it has none.
    open_anchors: Vec<usize>,
    anchors: Anchors,
    root: Option<Node>,
    faults: Vec<Fault>,
}

/// A collection that is still open.
enum Frame {
    Sequence {
        position: Position,
        items: Vec<Node>,
    },
    Mapping {
        position: Position,
        entries: Vec<Entry>,
        seen: HashMap<String, Position>,
        key: Option<Key>,
    },
}

/// A key that waits for its value. A refused one still takes its value off the stream.
struct Key {
    text: Option<String>,
    position: Position,
}

impl Builder {
    fn run(&mut self, text: &str) {
        if text.len() > MAX_BYTES {
            self.fault(Position::START, super::too_long(text.len()));
            return;
        }
        let text = text.strip_prefix('\u{FEFF}').unwrap_or(text);
        // The parser takes NUL for the end of its input: what stands behind one would be ignored.
        if let Some((position, c)) = unprintable(text) {
            let code = u32::from(c);
            self.fault(
                position,
                InvalidValue::new(format!("the character U+{code:04X} is not allowed in YAML")),
            );
            return;
        }
        let mut documents = 0;
        // An alias to nowhere is nearly always a host rule without its quotes. What follows is read as well.
        let options = options! { emit_unresolved_aliases: true };
        for event in Parser::new_from_str_with_options(text, options) {
            let (event, span) = match event {
                Ok(event) => event,
                Err(error) => {
                    self.root = None;
                    let position = place(*error.marker());
                    self.fault(position, syntax(&error, text, position));
                    return;
                }
            };
            let position = place(span.tag_start.unwrap_or(span.start));
            match event {
                Event::DocumentStart { .. } => {
                    documents += 1;
                    if documents > 1 {
                        self.fault(
                            position,
                            InvalidValue::new("contains more than one YAML document")
                                .help("keep one and delete the `---` line"),
                        );
                        return;
                    }
                }
                Event::Alias { anchor_id, .. } => match self
                    .anchors
                    .resolve(anchor_id, self.stack.len())
                {
                    Ok(node) if matches!(node.value, Value::Sequence(_) | Value::Mapping(_)) => {
                        self.add(Node { position, ..node })
                    }
                    Ok(node) => self.add_scalar(Node { position, ..node }),
                    Err(reason) => return self.give_up(position, reason),
                },
                Event::UnresolvedAlias { name, .. } => {
                    let reason = InvalidValue::new("an unquoted `*` starts an alias in YAML");
                    let name = quoted(&name);
                    let name = &name[1..name.len() - 1];
                    self.refused(
                        position,
                        reason.help(format!("put quotes around it: \"*{name}\"")),
                    );
                }
                Event::Scalar {
                    value,
                    style,
                    anchor_id,
                    tag,
                    ..
                } => {
                    let refused = self.refuse_tag(position, tag.is_some());
                    let (value, written) = if refused {
                        (Value::Refused, None)
                    } else if matches!(style, ScalarStyle::Plain { .. }) {
                        self.refuse_unseen_ends(position, &value);
                        let meant = scalar::resolve(&value);
                        let is_text = matches!(meant, Value::Text(_) | Value::Null);
                        (meant, (!is_text).then(|| value.into_owned()))
                    } else {
                        (Value::Text(value.into_owned()), None)
                    };
                    let node = Node {
                        position,
                        value,
                        written,
                    };
                    if !self.define(anchor_id, &node) {
                        return;
                    }
                    self.add_scalar(node);
                }
                Event::SequenceStart { anchor_id, tag, .. } => {
                    self.refuse_tag(position, tag.is_some());
                    self.open_anchors.push(anchor_id);
                    if !self.open(Frame::Sequence {
                        position,
                        items: Vec::new(),
                    }) {
                        return;
                    }
                }
                Event::MappingStart { anchor_id, tag, .. } => {
                    self.refuse_tag(position, tag.is_some());
                    self.open_anchors.push(anchor_id);
                    let frame = Frame::Mapping {
                        position,
                        entries: Vec::new(),
                        seen: HashMap::new(),
                        key: None,
                    };
                    if !self.open(frame) {
                        return;
                    }
                }
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                    let Some(node) = self.close() else { continue };
                    let anchor = self.open_anchors.pop().unwrap_or_default();
                    if !self.define(anchor, &node) {
                        return;
                    }
                    self.add(node);
                }
                // Beginnings and ends of the stream, which say nothing.
                _ => {}
            }
        }
        let empty = self
            .root
            .as_ref()
            .is_none_or(|root| root.value == Value::Null);
        if empty && self.faults.is_empty() {
            self.root = None;
            self.fault(Position::START, InvalidValue::new("contains no settings"));
        }
    }

    fn close(&mut self) -> Option<Node> {
        let (position, value) = match self.stack.pop()? {
            Frame::Sequence { position, items } => (position, Value::Sequence(items)),
            Frame::Mapping {
                position,
                mut entries,
                ..
            } => {
                for other in anchors::merge(&mut entries) {
                    let message = format!("`<<` merges mappings, found {}", other.describe());
                    self.fault(other.position, InvalidValue::new(message));
                }
                (position, Value::Mapping(entries))
            }
        };
        Some(Node {
            position,
            value,
            written: None,
        })
    }

    /// Keeps a value if it has an anchor. Says whether to go on.
    fn define(&mut self, anchor: usize, node: &Node) -> bool {
        if anchor != 0
            && let Err(reason) = self.anchors.define(anchor, node)
        {
            self.give_up(node.position, reason);
            return false;
        }
        true
    }

    /// A fault after which the rest is not read.
    fn give_up(&mut self, position: Position, reason: InvalidValue) {
        self.root = None;
        self.fault(position, reason);
    }

    /// A value that cannot be had, with the reason.
    fn refused(&mut self, position: Position, reason: InvalidValue) {
        self.fault(position, reason);
        self.add(Node {
            position,
            value: Value::Refused,
            written: None,
        });
    }

    /// Refuses an unquoted value that begins or ends with what nobody sees: it is never meant, and a path with it is
    /// another path.
    fn refuse_unseen_ends(&mut self, position: Position, value: &str) {
        let ends = [value.chars().next(), value.chars().next_back()];
        let unseen = |c: &char| characters::is_unseen(*c);
        if let Some(c) = ends.into_iter().flatten().find(unseen)
            && let Some((name, instead)) = characters::look_alike(c)
        {
            let code = u32::from(c);
            let message = format!("begins or ends with {name} (U+{code:04X})");
            self.fault(position, InvalidValue::new(message).help(instead));
        }
    }

    /// A tag gives a value a second meaning.
    fn refuse_tag(&mut self, position: Position, tagged: bool) -> bool {
        if tagged {
            self.fault(
                position,
                InvalidValue::new("tags (`!name`) are not supported")
                    .help("remove the tag, or quote the value if it is a string"),
            );
        }
        tagged
    }

    fn open(&mut self, frame: Frame) -> bool {
        if self.stack.len() < MAX_DEPTH {
            self.stack.push(frame);
            return true;
        }
        let (Frame::Sequence { position, .. } | Frame::Mapping { position, .. }) = frame;
        self.root = None;
        self.fault(
            position,
            InvalidValue::new(format!("is nested deeper than {MAX_DEPTH} levels")),
        );
        false
    }

    fn add_scalar(&mut self, node: Node) {
        if let Some(Frame::Mapping {
            key: key @ None, ..
        }) = self.stack.last_mut()
        {
            let Node {
                position,
                value,
                written,
            } = node;
            let unusable = value == Value::Null;
            let text = match value {
                Value::Text(text) => Some(text),
                _ => written,
            };
            *key = Some(Key { text, position });
            if unusable {
                self.fault(position, InvalidValue::new("a field needs a name"));
            }
            return;
        }
        self.add(node);
    }

    fn add(&mut self, mut node: Node) {
        match self.stack.last_mut() {
            None => self.root = Some(node),
            Some(Frame::Sequence { items, .. }) => items.push(node),
            Some(Frame::Mapping {
                key: key @ None, ..
            }) => {
                let position = node.position;
                *key = Some(Key {
                    text: None,
                    position,
                });
                if node.value != Value::Refused {
                    self.fault(
                        position,
                        InvalidValue::new("a list or mapping cannot be a field's name"),
                    );
                }
            }
            Some(Frame::Mapping {
                entries, seen, key, ..
            }) => {
                let Some(Key {
                    text: Some(text),
                    position,
                }) = key.take()
                else {
                    return;
                };
                if node.value == Value::Null {
                    // An absent value has no place of its own; the parser names the next line.
                    node.position = position;
                }
                if let Some(first) = seen.get(&text) {
                    let line = first.line;
                    let reason = InvalidValue::new(format!(
                        "duplicate field {}; first given in line {line}",
                        quoted(&text)
                    ));
                    let field = join(&self.path(), &text);
                    self.faults.push(Fault {
                        position,
                        field,
                        reason,
                    });
                    return;
                }
                seen.insert(text.clone(), position);
                entries.push(Entry {
                    key: text,
                    key_position: position,
                    value: node,
                });
            }
        }
    }

    fn fault(&mut self, position: Position, reason: InvalidValue) {
        let field = self.path();
        self.faults.push(Fault {
            position,
            field,
            reason,
        });
    }

    fn path(&self) -> String {
        let mut path = String::new();
        for frame in &self.stack {
            match frame {
                Frame::Sequence { items, .. } => path.push_str(&format!("[{}]", items.len())),
                Frame::Mapping {
                    key:
                        Some(Key {
                            text: Some(text), ..
                        }),
                    ..
                } => {
                    path = join(&path, text);
                }
                Frame::Mapping { .. } => {}
            }
        }
        path
    }
}

/// A field path one level deeper. Names come from the file, so they are cut and escaped.
pub(crate) fn join(path: &str, name: &str) -> String {
    let shown = quoted(name);
    let shown = &shown[1..shown.len() - 1];
    if path.is_empty() {
        shown.to_owned()
    } else {
        format!("{path}.{shown}")
    }
}

fn place(marker: Marker) -> Position {
    Position {
        line: marker.line().max(1),
        column: marker.col() + 1,
    }
}

/// The first character outside c-printable (YAML 1.2.2, section 5.1).
fn unprintable(text: &str) -> Option<(Position, char)> {
    source_lines(text)
        .iter()
        .enumerate()
        .find_map(|(line, content)| {
            let found = content.chars().enumerate().find(|&(_, c)| {
                (c.is_control() && c != '\t' && c != '\u{85}')
                    || matches!(c, '\u{FFFE}' | '\u{FFFF}')
            });
            found.map(|(column, c)| {
                (
                    Position {
                        line: line + 1,
                        column: column + 1,
                    },
                    c,
                )
            })
        })
}

/// The parser's words, with advice for the mistakes that people make most.
fn syntax(error: &ScanError, text: &str, position: Position) -> InvalidValue {
    let reason = InvalidValue::new(format!("is not valid YAML: {}", error.info()));
    let lines = source_lines(text);
    let at = (position.line - 1).min(lines.len() - 1);
    let line = lines[at];
    // A character that is no colon or quotation mark changes what the lines after it mean.
    let alike = lines[at.saturating_sub(4)..=at]
        .iter()
        .rev()
        .enumerate()
        .find_map(|(above, line)| Some((above, characters::advice(line)?)));
    if let Some((above, advice)) = alike {
        reason.help(match above {
            0 => advice,
            _ => format!("in line {}, {advice}", position.line - above),
        })
    } else if line.starts_with("```") {
        reason.help("remove the Markdown code fence")
    } else if line.trim_start_matches(' ').starts_with('\t') {
        reason.help("indent with spaces, not with tabs")
    } else if line.contains("[:") || line.contains("]:") {
        reason.help("put an IPv6 address in quotes: \"[::]:443\"")
    } else {
        match error.kind() {
            ErrorKind::UnexpectedCharacter { character, .. } => reason.help(format!(
                "put quotes around a value that begins with `{}`",
                character.escape_default()
            )),
            ErrorKind::MappingValueNotAllowed => {
                reason.help("put quotes around a value that contains a colon and a space")
            }
            _ => reason,
        }
    }
}
