//! What is sent and what comes back, with etcd's names and numbers (`api/etcdserverpb/rpc.proto`,
//! `api/mvccpb/kv.proto`). Fields that nobody here uses are left out; prost passes over them.

#![expect(missing_docs, reason = "names that stand for themselves are etcd's")]

use prost::{Enumeration, Message, Oneof};
use serde::{Deserialize, Serialize};

/// A request or an answer in which nothing is of interest.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Ignored {}

/// Identifies the member that responds, and its current revision.
#[derive(Clone, Copy, PartialEq, Message, Serialize, Deserialize)]
pub struct ResponseHeader {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
    #[prost(int64, tag = "3")]
    #[serde(default)]
    pub revision: i64,
    #[prost(uint64, tag = "4")]
    #[serde(skip)]
    pub raft_term: u64,
}

/// A key with its value.
#[derive(Clone, PartialEq, Message)]
pub struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// How often it was written since it was created.
    #[prost(int64, tag = "4")]
    pub version: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
    /// 0 without one.
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

/// Asks for one key, or for all from there up to `range_end`.
#[derive(Clone, PartialEq, Message)]
pub struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub range_end: Vec<u8>,
    /// 0 for all.
    #[prost(int64, tag = "3")]
    pub limit: i64,
    /// 0 for now.
    #[prost(int64, tag = "4")]
    pub revision: i64,
    #[prost(bool, tag = "8")]
    pub keys_only: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
    /// Whether the limit held some back.
    #[prost(bool, tag = "3")]
    pub more: bool,
    /// The number of keys in the whole range, regardless of the limit.
    #[prost(uint64, tag = "4")]
    pub count: u64,
}

/// Decodes a [`RangeResponse`] without allocating, so that the entries from an untrusted server can
/// be counted first. A decoded empty [`KeyValue`] takes 40 times its encoded size.
#[derive(Message)]
pub struct RangeResponseOutline {
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<()>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub lease: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeleteRangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

/// A part of a transaction.
#[derive(Clone, PartialEq, Message)]
pub struct RequestOp {
    #[prost(oneof = "Operation", tags = "1, 2, 3")]
    pub request: Option<Operation>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum Operation {
    #[prost(message, tag = "1")]
    Range(RangeRequest),
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    Delete(DeleteRangeRequest),
}

impl From<Operation> for RequestOp {
    fn from(operation: Operation) -> Self {
        Self {
            request: Some(operation),
        }
    }
}

/// What came of a part of a transaction; only what was read is of interest.
#[derive(Clone, PartialEq, Message)]
pub struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub range: Option<RangeResponse>,
}

/// A condition on a key, or on each that there is from there up to `range_end`.
#[derive(Clone, PartialEq, Message)]
pub struct Compare {
    #[prost(enumeration = "Comparison", tag = "1")]
    result: i32,
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(oneof = "Target", tags = "4, 5, 6")]
    value: Option<Target>,
    #[prost(bytes = "vec", tag = "64")]
    range_end: Vec<u8>,
}

/// How what is there has to be, held against a [`Target`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Comparison {
    Equal = 0,
    Greater = 1,
    Less = 2,
}

/// What of a key is compared, and with which number. Of a key that is not there all are 0.
#[derive(Clone, Copy, PartialEq, Eq, Oneof)]
pub enum Target {
    #[prost(int64, tag = "4")]
    Version(i64),
    #[prost(int64, tag = "5")]
    CreateRevision(i64),
    #[prost(int64, tag = "6")]
    ModRevision(i64),
}

impl Compare {
    pub fn new(key: Vec<u8>, result: Comparison, target: Target) -> Self {
        Self {
            result: result.into(),
            // `CompareTarget`, which etcd goes by.
            target: match target {
                Target::Version(_) => 0,
                Target::CreateRevision(_) => 1,
                Target::ModRevision(_) => 2,
            },
            key,
            value: Some(target),
            range_end: Vec::new(),
        }
    }

    #[must_use]
    pub fn up_to(self, range_end: Vec<u8>) -> Self {
        Self { range_end, ..self }
    }
}

/// If all conditions hold, everything in `success`, else everything in `failure`.
#[derive(Clone, PartialEq, Message)]
pub struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub failure: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, Message)]
pub struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    pub succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub responses: Vec<ResponseOp>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct CompactionRequest {
    #[prost(int64, tag = "1")]
    pub(super) revision: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    pub(super) ttl: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LeaseGrantResponse {
    #[prost(int64, tag = "2")]
    pub(super) id: i64,
}

/// `LeaseRevokeRequest`, `LeaseKeepAliveRequest` and `LeaseTimeToLiveRequest`, which are alike.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LeaseRequest {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LeaseKeepAliveResponse {
    #[prost(int64, tag = "3")]
    pub(super) ttl: i64,
}

/// In seconds.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct LeaseTimeToLiveResponse {
    /// What is left; -1 if it has ended.
    #[prost(int64, tag = "3")]
    pub ttl: i64,
    #[prost(int64, tag = "4")]
    pub granted_ttl: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WatchRequest {
    #[prost(oneof = "WatchRequestUnion", tags = "1, 3")]
    request: Option<WatchRequestUnion>,
}

#[derive(Clone, PartialEq, Oneof)]
enum WatchRequestUnion {
    #[prost(message, tag = "1")]
    Create(WatchCreateRequest),
    #[prost(message, tag = "3")]
    Progress(Ignored),
}

impl WatchRequest {
    pub(super) fn create(request: WatchCreateRequest) -> Self {
        Self {
            request: Some(WatchRequestUnion::Create(request)),
        }
    }

    pub(super) fn progress() -> Self {
        Self {
            request: Some(WatchRequestUnion::Progress(Ignored {})),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub range_end: Vec<u8>,
    /// The first that is told; 0 for whatever comes next.
    #[prost(int64, tag = "3")]
    pub start_revision: i64,
    /// Whether to tell now and then how far etcd is, while nothing happens.
    #[prost(bool, tag = "4")]
    pub progress_notify: bool,
    /// Whether a long answer may come in pieces.
    #[prost(bool, tag = "8")]
    pub fragment: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct WatchResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// -1 for none in particular.
    #[prost(int64, tag = "2")]
    pub watch_id: i64,
    #[prost(bool, tag = "3")]
    pub created: bool,
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    /// If not 0, what was asked for is older than this, which is the oldest that there is.
    #[prost(int64, tag = "5")]
    pub compact_revision: i64,
    #[prost(string, tag = "6")]
    pub cancel_reason: String,
    /// Whether more pieces of the same answer follow.
    #[prost(bool, tag = "7")]
    pub fragment: bool,
    #[prost(message, repeated, tag = "11")]
    pub events: Vec<Event>,
}

/// A change of a key.
#[derive(Clone, PartialEq, Message)]
pub struct Event {
    #[prost(enumeration = "EventType", tag = "1")]
    pub r#type: i32,
    /// After it; of a deletion only the key and when.
    #[prost(message, optional, tag = "2")]
    pub kv: Option<KeyValue>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum EventType {
    Put = 0,
    Delete = 1,
}
