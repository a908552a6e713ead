//! What the agent can look up on its host. Only a command starts a process.

use kube::core::{ApiResource, GroupVersionKind};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The status of a [`List`] whose output exceeds the limit.
pub const TOO_LARGE: i32 = 413;

/// Each results in a [`CommandFact`](crate::facts::CommandFact), whose status is 0, or the failure's own code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    /// Reads a text file.
    File(String),
    /// Succeeds if a process holds an exclusive lock on this file.
    IsLocked(String),
    /// A GET of this path from the master's API server. All API calls fail with the HTTP status.
    Get(String),
    /// A POST of an object to this path.
    Post(String, Value),
    /// A JSON merge patch of the object at this path.
    Patch(String, Value),
    /// Starts to delete the objects of a collection that match a label selector.
    DeleteCollection {
        /// The collection's path. It names the namespace of a namespaced resource.
        path: String,
        /// The label selector.
        labels: String,
    },
    /// Lists objects.
    List(List),
    /// Reads from the master's etcd member. It fails with the gRPC status.
    Etcd(EtcdRead),
    /// Restricts a role of etcd, and deletes what it could no longer write.
    EtcdRestrict(EtcdRestriction),
    /// A binary and its arguments.
    #[serde(untagged)]
    Command(Vec<String>),
}

/// Some objects of the Kubernetes API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The collections, in version `v1`. A server that lacks it is asked for `v1beta1`.
    pub paths: Vec<String>,
    /// A label selector, or empty.
    pub labels: String,
    /// A field selector, or empty.
    pub fields: String,
    /// Makes the output one line per object, with tabs between the columns. Each has JSONPaths (RFC 9535), and spaces
    /// separate both them and their values. Without columns, the output is a JSON list.
    pub columns: Vec<String>,
}

/// The resource of a built-in kind: `ingressclasses` for `IngressClass`.
#[must_use]
pub fn resource_of(kind: &str) -> String {
    ApiResource::from_gvk(&GroupVersionKind::gvk("", "v1", kind)).plural
}

/// What etcd is asked, and what the output is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EtcdRead {
    /// A [`store::etcd::api::MemberListResponse`], as JSON.
    Members,
    /// A [`store::etcd::api::StatusResponse`], as JSON.
    Status,
    /// Whether each member serves a read that needs a quorum, by client URL, as JSON.
    Health,
    /// The value of this key; empty if there is none.
    Value(String),
    /// The keys with this prefix and their values, on alternating lines.
    Prefix(String),
}

/// Below `prefix`, the role reads every key and writes only `keys`. No other key stays there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdRestriction {
    /// The role.
    pub role: String,
    /// It ends with a slash.
    pub prefix: String,
    /// Without the prefix.
    pub keys: Vec<String>,
}
