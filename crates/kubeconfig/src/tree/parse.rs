//! Builds the tree from the YAML parser's events. An error names a line but quotes no value, which could be a token.

use std::collections::{HashMap, HashSet};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use granit_parser::{Event, Parser, ScalarStyle, Tag, options};

use super::{YamlMapping, YamlNode, YamlScalar};

/// The functions over a tree are recursive, and this limit keeps them within the stack.
const MAX_DEPTH: usize = 100;
/// Aliases of aliases grow exponentially, so the memory for their copies is limited.
const MAX_COPIED_MIB: usize = 64;

impl YamlMapping {
    /// Parses a file whose first document is a mapping or empty. Any further document must be empty, because kubectl ignores it.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        // The parser would take this character for the end of the file.
        ensure!(!text.contains('\0'), "it contains a NUL character");
        // kubectl adds no line feed to a block scalar at the end of a file.
        let options = options! { block_scalar_eof_without_line_feed: true };
        let mut builder = TreeBuilder::default();
        for event in Parser::new_from_str_with_options(text, options) {
            let (event, span) = event.map_err(|error| {
                anyhow!(
                    "line {} is not valid YAML: {}",
                    error.marker().line(),
                    error.info()
                )
            })?;
            builder
                .accept(event)
                .with_context(|| format!("line {}", span.start.line()))?;
        }
        let mut documents = builder.documents.into_iter();
        let first = documents.next().filter(|root| !root.is_null());
        ensure!(
            documents.all(|root| root.is_null()),
            "it has several YAML documents, and kubectl reads only the first"
        );
        match first {
            None => Ok(Self::default()),
            Some(YamlNode::Mapping(root)) => Ok(root),
            Some(_) => bail!("it is not a YAML mapping"),
        }
    }
}

#[derive(Default)]
struct TreeBuilder {
    documents: Vec<YamlNode>,
    open: Vec<OpenCollection>,
    anchors: HashMap<usize, YamlNode>,
    copied_bytes: usize,
}

/// A sequence or a mapping whose end has not been read yet.
struct OpenCollection {
    /// The parser gives the ID zero to a node without an anchor.
    anchor_id: usize,
    /// The keys and values of a mapping alternate.
    children: Vec<YamlNode>,
}

impl TreeBuilder {
    fn accept(&mut self, event: Event<'_>) -> Result<()> {
        match event {
            Event::Scalar {
                value,
                style,
                anchor_id,
                tag,
                ..
            } => {
                self.add(
                    YamlNode::Scalar(scalar(&value, style, tag.as_deref())),
                    anchor_id,
                );
            }
            Event::Alias { anchor_id, .. } => {
                let node = self
                    .anchors
                    .get(&anchor_id)
                    .context("an alias is inside its own anchor")?;
                self.copied_bytes += size_at(node, self.open.len())?;
                ensure!(
                    self.copied_bytes <= MAX_COPIED_MIB << 20,
                    "the aliases expand to more than {MAX_COPIED_MIB} MiB"
                );
                self.add(node.clone(), 0);
            }
            Event::SequenceStart { anchor_id, .. } | Event::MappingStart { anchor_id, .. } => {
                check_depth(self.open.len())?;
                self.open.push(OpenCollection {
                    anchor_id,
                    children: Vec::new(),
                });
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let ended = self
                    .open
                    .pop()
                    .expect("the parser ends only what it has started");
                let node = match event {
                    Event::SequenceEnd { .. } => YamlNode::Sequence(ended.children),
                    _ => YamlNode::Mapping(mapping(ended.children)?),
                };
                self.add(node, ended.anchor_id);
            }
            _ => {}
        }
        Ok(())
    }

    fn add(&mut self, node: YamlNode, anchor_id: usize) {
        if anchor_id != 0 {
            self.anchors.insert(anchor_id, node.clone());
        }
        match self.open.last_mut() {
            Some(parent) => parent.children.push(node),
            None => self.documents.push(node),
        }
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> YamlScalar {
    let is_omitted = matches!(style, ScalarStyle::Plain { implicit: true, .. });
    // These are strings to every reader, and could not be written without quotes on one line of a block collection.
    let needs_quotes = text.contains('\n') || text.ends_with(':') || matches!(text, "-" | "?");
    YamlScalar {
        text: if is_omitted { "" } else { text }.to_owned(),
        is_plain: matches!(style, ScalarStyle::Plain { .. }) && !needs_quotes,
        tag: tag.map(Tag::original),
    }
}

fn mapping(children: Vec<YamlNode>) -> Result<YamlMapping> {
    let mut entries = Vec::new();
    let mut keys = HashSet::new();
    let mut children = children.into_iter();
    while let (Some(key), Some(value)) = (children.next(), children.next()) {
        let YamlNode::Scalar(key) = key else {
            bail!("the mapping that ends here has a list or a mapping as a key");
        };
        ensure!(
            key.is_merge_key() || keys.insert(key.text.clone()),
            "the mapping that ends here has the key `{}` twice",
            key.text
        );
        entries.push((key, value));
    }
    Ok(YamlMapping(entries))
}

/// The bytes that a copy of the node takes. It is an error if the copy would be nested too deeply at this depth.
fn size_at(node: &YamlNode, depth: usize) -> Result<usize> {
    check_depth(depth)?;
    let content: Result<usize> = match node {
        YamlNode::Scalar(scalar) => Ok(scalar.text.len()),
        YamlNode::Sequence(items) => items.iter().map(|item| size_at(item, depth + 1)).sum(),
        YamlNode::Mapping(mapping) => mapping
            .0
            .iter()
            .map(|(key, value)| Ok(key.text.len() + size_at(value, depth + 1)?))
            .sum(),
    };
    Ok(size_of::<YamlNode>() + content?)
}

fn check_depth(depth: usize) -> Result<()> {
    ensure!(
        depth <= MAX_DEPTH,
        "the values are nested more than {MAX_DEPTH} levels deep"
    );
    Ok(())
}
