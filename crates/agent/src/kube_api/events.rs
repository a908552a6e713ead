//! The Events that controllers read, and those with which they tell a tenant about an object.

use std::time::SystemTime;

use anyhow::Result;
use kube::Client;
use kube::api::Patch;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::objects::{KubeObject, ObjectMeta, Resource, from_json};
use super::{Collection, allowing};

/// An Event of the core API group, as it is listed.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Event {
    pub metadata: ObjectMeta,
    pub involved_object: ObjectReference,
    #[serde(rename = "type")]
    pub event_type: EventType,
    #[serde(default)]
    pub reason: String,
    #[serde(default)]
    pub message: String,
}

impl KubeObject for Event {
    const RESOURCE: Resource = Resource::namespaced("/api/v1", "events");

    fn decode(json: &Value) -> Result<Self> {
        let event: Self = from_json(json)?;
        anyhow::ensure!(
            !event.involved_object.uid.is_empty(),
            "involvedObject.uid is missing"
        );
        Ok(event)
    }
}

#[derive(Clone, Copy, PartialEq, Deserialize, Serialize)]
pub(crate) enum EventType {
    Normal,
    Warning,
}

#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ObjectReference {
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl ObjectReference {
    pub(crate) fn new(api_version: &str, kind: &str, metadata: &ObjectMeta) -> Self {
        Self {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            uid: metadata.uid.clone(),
        }
    }
}

/// An Event to publish. Its name depends only on the object and the message, so repeating it creates no second Event.
pub(crate) struct NewEvent<'a> {
    pub object: &'a ObjectReference,
    pub event_type: EventType,
    pub component: &'a str,
    pub reason: &'a str,
    pub message: &'a str,
}

impl NewEvent<'_> {
    /// Creates the Event, unless it exists already.
    pub(crate) async fn create(&self, client: &Client) -> Result<()> {
        let events = Collection::namespaced::<Event>(client, &self.object.namespace);
        allowing(409, events.create(&self.to_json(&now())).await)
    }

    /// Makes the Event the newest one again. This fails if the Event does not exist.
    pub(crate) async fn renew(&self, client: &Client) -> Result<()> {
        let events = Collection::namespaced::<Event>(client, &self.object.namespace);
        events
            .patch(&self.name(), Patch::Merge(json!({"lastTimestamp": now()})))
            .await
    }

    pub(crate) fn to_json(&self, now: &str) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"namespace": self.object.namespace, "name": self.name()},
            "involvedObject": self.object,
            "type": self.event_type,
            "reason": self.reason,
            "message": self.message,
            "source": {"component": self.component},
            "firstTimestamp": now,
            "lastTimestamp": now,
        })
    }

    fn name(&self) -> String {
        // Released agents quote the UID, and all masters must arrive at the same name.
        let hash = crate::sha256::of(format!("\"{}\" {}", self.object.uid, self.message));
        format!("gatehouse.{}", &hash[..32])
    }
}

fn now() -> String {
    daemon::timestamp::rfc3339_seconds(SystemTime::now())
}
