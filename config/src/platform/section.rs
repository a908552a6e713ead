//! A part of another file inside `platform.yaml`, checked by that file's own parser.

use std::marker::PhantomData;
use std::path::PathBuf;

use serde_json::{Value as Json, json};

use crate::document::{Entry, Node, Position, Value};
use crate::error::InvalidValue;
use crate::reader::kinds::{PathKind, mapping};
use crate::reader::{Kind, Mapping, Reader};

/// Where edge hosts keep the operator's files, in the directories `router`, `broker` and `backups`.
pub const FILES: &str = "/etc/gatehouse/files";

/// The operator's fields of a generated file.
#[derive(Clone, Debug)]
pub struct Section<T> {
    /// The whole file, with placeholders for the generated fields and the paths of the operator's machine.
    pub value: T,
    /// The operator's fields, with the paths of the edge hosts.
    pub fields: Json,
    /// The files that they name, other than bundles.
    pub uploads: Vec<Upload>,
}

/// A file or directory that edge hosts get a copy of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// Its path on the operator's machine.
    pub from: PathBuf,
    /// Its path on an edge host.
    pub to: String,
}

pub(super) struct SectionKind<T> {
    /// The directory for its files, below [`FILES`].
    user: &'static str,
    /// Placeholders for the fields that the operator cannot set. Null for a section that no other file has.
    generated: Json,
    file: PhantomData<T>,
}

impl<T> SectionKind<T> {
    pub(super) fn new(user: &'static str, generated: Json) -> Self {
        Self {
            user,
            generated,
            file: PhantomData,
        }
    }

    /// Replaces a path by that of its copy. It depends only on the text, so every operator's machine gives the same.
    fn upload(&self, path: &mut String, from: PathBuf) -> Upload {
        let escaped = |it: u8| match it.is_ascii_alphanumeric() || b"-.".contains(&it) {
            true => char::from(it).to_string(),
            false => format!("_{it:02x}"),
        };
        let name = String::from_iter(path.trim_start_matches("./").bytes().map(escaped));
        *path = format!(
            "{FILES}/{}/{}",
            self.user,
            if name.trim_matches('.').is_empty() {
                "_"
            } else {
                &name
            }
        );
        Upload {
            from,
            to: path.clone(),
        }
    }

    /// The files in the commands that run on edge hosts: a relative path of a binary, and arguments that start with `./`.
    fn upload_hooks(&self, node: &mut Node, reader: &mut Reader, uploads: &mut Vec<Upload>) {
        let Value::Mapping(entries) = &mut node.value else {
            return;
        };
        for Entry { key, value, .. } in entries.iter_mut().filter(|it| it.key != "cluster") {
            let ("command", Value::Sequence(words)) = (key.as_str(), &mut value.value) else {
                self.upload_hooks(value, reader, uploads);
                continue;
            };
            for (index, word) in words.iter_mut().enumerate() {
                if let Value::Text(text) = &mut word.value
                    && (text.starts_with("./") || index == 0 && text.find('/') > Some(0))
                {
                    let from = reader.folder().join(&*text);
                    reader.record_path(word.position, PathKind::File, from.clone());
                    uploads.push(self.upload(text, from));
                }
            }
        }
    }
}

impl<T: Mapping> Kind for SectionKind<T> {
    type Value = Section<T>;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Section<T>> {
        let (mut own, mut uploads) = (node.clone(), Vec::new());
        self.upload_hooks(&mut own, reader, &mut uploads);
        let mut whole = own.clone();
        complete(
            &mut whole,
            Node::from_json(&self.generated, node.position),
            reader,
        );
        let first = reader.paths().len();
        let value = reader.read_generated(&mapping::<T>(), &whole);
        for path in reader.paths().split_off(first) {
            match &path.value {
                (PathKind::File | PathKind::Directory, from) => {
                    each_text_at(&mut own, path.position, &mut |it| {
                        // An alias has the position of its anchor.
                        uploads.extend(
                            (!it.starts_with(FILES)).then(|| self.upload(it, from.clone())),
                        );
                    });
                }
                (PathKind::FileOrDirectory, _) => {}
                // These are on the edge hosts.
                (PathKind::Executable | PathKind::LogFile | PathKind::StateDirectory, _) => {
                    continue;
                }
            }
            reader.paths().push(path);
        }
        Some(Section {
            value: value?,
            fields: own.to_json(),
            uploads,
        })
    }

    fn schema(&self) -> Json {
        if self.generated.is_null() {
            return mapping::<T>().schema();
        }
        let mut own = mapping::<T>().schema();
        remove_generated(&mut own, &self.generated);
        // The released schema requires nothing in a section, and must keep accepting what it did.
        own["required"] = json!([]);
        // The reference describes these fields with their own file.
        json!({"type": "object", "allOf": [own]})
    }
}

fn remove_generated(schema: &mut Json, generated: &Json) {
    for (name, value) in generated.as_object().into_iter().flatten() {
        if let Some(required) = schema.get_mut("required").and_then(Json::as_array_mut) {
            required.retain(|it| it != name);
        }
        let Some(fields) = schema.get_mut("properties").and_then(Json::as_object_mut) else {
            return;
        };
        match fields.get_mut(name) {
            Some(field) if value.is_object() && name != "acme" => remove_generated(field, value),
            _ => drop(fields.remove(name)),
        }
    }
}

/// Adds the generated fields, and refuses those that the operator has set.
fn complete(node: &mut Node, generated: Node, reader: &mut Reader) {
    let (Value::Mapping(entries), Value::Mapping(generated)) = (&mut node.value, generated.value)
    else {
        return;
    };
    for entry in generated {
        match entries.iter_mut().find(|it| it.key == entry.key) {
            None => entries.push(entry),
            // `acme` has a section of its own.
            Some(own) if matches!(entry.value.value, Value::Mapping(_)) && entry.key != "acme" => {
                complete(&mut own.value, entry.value, reader)
            }
            Some(own) => {
                reader.refuse(
                    own.key_position,
                    InvalidValue::new(format!("`{}` is generated", entry.key))
                        .help("remove it from this section"),
                );
                *own = entry;
            }
        }
    }
}

fn each_text_at(node: &mut Node, position: Position, change: &mut impl FnMut(&mut String)) {
    match &mut node.value {
        Value::Text(text) if node.position == position => change(text),
        Value::Sequence(items) => items
            .iter_mut()
            .for_each(|it| each_text_at(it, position, change)),
        Value::Mapping(entries) => entries
            .iter_mut()
            .for_each(|it| each_text_at(&mut it.value, position, change)),
        _ => {}
    }
}
