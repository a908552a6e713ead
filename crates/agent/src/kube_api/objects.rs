//! Decodes Kubernetes objects, and declares the types that several controllers share.
//!
//! k8s-openapi's types describe only recent versions, and make nearly every field optional. Ours declare the few fields that we
//! read, in a form that holds since Kubernetes 1.20. A field has a default only if a valid object can lack it, or if its
//! absence cannot lead a controller to remove anything.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A kind of object that a controller reads.
pub(crate) trait KubeObject: Sized {
    const RESOURCE: Resource;

    /// Fails if the object lacks a field that the controller's decisions depend on.
    fn decode(json: &Value) -> Result<Self>;
}

/// Locates the objects of one kind in the API.
pub(crate) struct Resource {
    group_path: &'static str,
    pub plural: &'static str,
    pub is_namespaced: bool,
}

impl Resource {
    pub(crate) const fn namespaced(group_path: &'static str, plural: &'static str) -> Self {
        Self {
            group_path,
            plural,
            is_namespaced: true,
        }
    }

    pub(crate) const fn cluster_scoped(group_path: &'static str, plural: &'static str) -> Self {
        Self {
            group_path,
            plural,
            is_namespaced: false,
        }
    }

    pub(crate) fn path(&self) -> String {
        format!("{}/{}", self.group_path, self.plural)
    }

    pub(super) fn path_in(&self, namespace: &str) -> String {
        format!("{}/namespaces/{namespace}/{}", self.group_path, self.plural)
    }
}

/// Decodes JSON as Kubernetes does, where a field that is null is the same as one that is missing.
pub(crate) fn from_json<T: DeserializeOwned>(json: &Value) -> Result<T> {
    Ok(serde_json::from_value(without_null_fields(json))?)
}

fn without_null_fields(json: &Value) -> Value {
    match json {
        Value::Object(fields) => fields
            .iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name.clone(), without_null_fields(value)))
            .collect(),
        Value::Array(items) => items.iter().map(without_null_fields).collect(),
        scalar => scalar.clone(),
    }
}

/// An object's metadata. [`ObjectList`](super::ObjectList) checks that the fields which identify the object are present.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ObjectMeta {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub resource_version: String,
    /// The API writes times in RFC 3339 and UTC, so they sort as text.
    pub creation_timestamp: String,
    pub deletion_timestamp: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub finalizers: Vec<String>,
    pub owner_references: Vec<OwnerReference>,
}

impl ObjectMeta {
    /// Returns the value of an annotation, which is empty if the annotation is not set.
    pub(crate) fn annotation(&self, name: &str) -> &str {
        self.annotations.get(name).map_or("", String::as_str)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct OwnerReference {
    pub controller: bool,
}

/// The status of a Service or an Ingress.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LoadBalancedStatus {
    pub load_balancer: LoadBalancerStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LoadBalancerStatus {
    pub ingress: Vec<LoadBalancerIngress>,
}

/// One address at which clients reach a Service or an Ingress.
#[derive(Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct LoadBalancerIngress {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip: Option<String>,
    pub hostname: String,
    pub ports: Vec<PortStatus>,
}

#[derive(Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct PortStatus {
    /// The API does not check that this number is a valid port.
    pub port: i32,
    pub protocol: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    pub metadata: ObjectMeta,
    pub spec: NodeSpec,
    pub status: NodeStatus,
}

impl KubeObject for Node {
    const RESOURCE: Resource = Resource::cluster_scoped("/api/v1", "nodes");

    fn decode(json: &Value) -> Result<Self> {
        from_json(json)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeSpec {
    pub unschedulable: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeStatus {
    pub addresses: Vec<NodeAddress>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeAddress {
    /// This is an IP address or a host name.
    pub address: String,
}
