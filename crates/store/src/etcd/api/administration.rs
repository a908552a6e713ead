//! etcd's messages about members and roles (`api/etcdserverpb/rpc.proto`, `api/authpb/auth.proto`).
//!
//! The agent passes the responses to the provisioner as JSON, with the keys that etcdctl prints.

use prost::{Enumeration, Message};
use serde::{Deserialize, Serialize};

use super::messages::ResponseHeader;

/// The membership of an etcd cluster.
#[derive(Message, Serialize, Deserialize)]
pub struct MemberListResponse {
    /// The list includes learners and members that have not started.
    #[prost(message, repeated, tag = 2)]
    pub members: Vec<Member>,
}

/// An etcd member.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct Member {
    /// etcd assigns the ID when the member is added.
    #[prost(uint64, tag = 1)]
    #[serde(rename = "ID")]
    pub id: u64,
    /// The name is empty until the member's first start.
    #[prost(string, tag = 2)]
    #[serde(default)]
    pub name: String,
    /// Other members connect to these URLs.
    #[prost(string, repeated, tag = 3)]
    #[serde(rename = "peerURLs", default)]
    pub peers: Vec<String>,
    /// Clients connect to these URLs.
    #[prost(string, repeated, tag = 4)]
    #[serde(rename = "clientURLs", default)]
    pub clients: Vec<String>,
    /// A learner replicates the log, but has no vote yet.
    #[prost(bool, tag = 5)]
    #[serde(rename = "isLearner", default)]
    pub learner: bool,
}

/// A member's status. Learners and members without a quorum report it too.
#[derive(Clone, Message, Serialize, Deserialize)]
pub struct StatusResponse {
    /// The header identifies the member that responds.
    #[prost(message, required, tag = 1)]
    pub header: ResponseHeader,
    /// etcd's version.
    #[prost(string, tag = 2)]
    pub version: String,
    /// The size of the database file, which is what the quota limits.
    #[prost(uint64, tag = 3)]
    #[serde(rename = "dbSize")]
    pub size_bytes: u64,
    #[prost(uint64, tag = 4)]
    #[serde(default)]
    leader: u64,
    /// The errors include the alarms of all members: `memberID:42 alarm:NOSPACE`.
    #[prost(string, repeated, tag = 8)]
    #[serde(default)]
    pub errors: Vec<String>,
    /// The size that defragmentation would leave.
    #[prost(uint64, tag = 9)]
    #[serde(rename = "dbSizeInUse", default)]
    pub used_bytes: u64,
    /// etcd reports its quota since version 3.6. Older versions leave it 0.
    #[prost(uint64, tag = 12)]
    #[serde(rename = "dbSizeQuota", default)]
    pub quota_bytes: u64,
}

impl StatusResponse {
    /// Whether this member is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leader == self.header.member_id
    }
}

/// Grants a permission to a role, replacing an earlier permission for the same range.
#[derive(Clone, Message)]
pub struct AuthRoleGrantPermissionRequest {
    /// The name of the role.
    #[prost(string, tag = 1)]
    pub role: String,
    /// The permission that the role gets.
    #[prost(message, required, tag = 2)]
    pub permission: Permission,
}

/// Permits access to one key or to a range of keys.
#[derive(Clone, Message)]
pub struct Permission {
    /// The operations that are permitted.
    #[prost(enumeration = "PermissionType", tag = 1)]
    pub kind: i32,
    /// The first key of the range.
    #[prost(bytes, tag = 2)]
    pub key: Vec<u8>,
    /// The range ends before this key. If this is empty, the permission covers only `key`.
    #[prost(bytes, tag = 3)]
    pub range_end: Vec<u8>,
}

/// The operations that a [`Permission`] allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum PermissionType {
    /// The role may only read the keys.
    Read = 0,
    /// The role may read, write and delete the keys.
    ReadWrite = 2,
}
