//! Decodes the objects of a list one by one, so that an unreadable object does not hide the others.

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use super::objects::{KubeObject, ObjectMeta, from_json};

/// Every listed object is either in `items` or in `unreadable`. An unreadable object still exists, so a controller must consult
/// both before it removes something because no object needs it.
pub(crate) struct ObjectList<T> {
    pub items: Vec<T>,
    pub unreadable: Vec<UnreadableObject>,
    /// A watch from this version reports every change after the list.
    pub resource_version: String,
}

pub(crate) struct UnreadableObject {
    /// This is `None` if the metadata is unreadable too, in which case the object could be any.
    pub metadata: Option<ObjectMeta>,
    /// The message names the object and its fault, for the log.
    pub message: String,
}

impl<T: KubeObject> ObjectList<T> {
    /// Fails if the response is not a list, which must never pass for an empty one.
    pub(crate) fn decode(response: &Value) -> Result<Self> {
        let objects = match response.get("items") {
            Some(Value::Array(objects)) => objects.as_slice(),
            // Go can encode an empty list as null.
            Some(Value::Null) => &[],
            _ => bail!("the response has no items"),
        };
        let version = response["metadata"]["resourceVersion"].as_str();
        let mut list = Self {
            resource_version: version
                .context("the response has no resource version")?
                .to_owned(),
            ..Self::default()
        };
        for object in objects {
            let metadata = || complete_metadata(&object["metadata"], T::RESOURCE.is_namespaced);
            match metadata().and_then(|_| T::decode(object)) {
                Ok(item) => list.items.push(item),
                Err(error) => list.unreadable.push(UnreadableObject {
                    metadata: metadata().ok(),
                    message: format!("{} {}: {error:#}", T::RESOURCE.plural, display_name(object)),
                }),
            }
        }
        Ok(list)
    }
}

impl<T> ObjectList<T> {
    /// Whether an unreadable object meets the condition, or might meet it because its metadata is unknown.
    pub(crate) fn may_have_unreadable(&self, condition: impl Fn(&ObjectMeta) -> bool) -> bool {
        self.unreadable
            .iter()
            .any(|object| object.metadata.as_ref().is_none_or(&condition))
    }
}

impl<T> Default for ObjectList<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            unreadable: Vec::new(),
            resource_version: String::new(),
        }
    }
}

/// Decodes metadata, and requires the fields that the API server sets on every stored object.
fn complete_metadata(json: &Value, is_namespaced: bool) -> Result<ObjectMeta> {
    let metadata: ObjectMeta = from_json(json).context("the metadata is invalid")?;
    for (field, is_missing) in [
        ("name", metadata.name.is_empty()),
        ("namespace", is_namespaced && metadata.namespace.is_empty()),
        ("uid", metadata.uid.is_empty()),
        ("resourceVersion", metadata.resource_version.is_empty()),
        ("creationTimestamp", metadata.creation_timestamp.is_empty()),
    ] {
        ensure!(!is_missing, "metadata.{field} is missing");
    }
    Ok(metadata)
}

fn display_name(object: &Value) -> String {
    let name = object["metadata"]["name"].as_str().unwrap_or("(unnamed)");
    match object["metadata"]["namespace"].as_str() {
        Some(namespace) => format!("{namespace}/{name}"),
        None => name.to_owned(),
    }
}
