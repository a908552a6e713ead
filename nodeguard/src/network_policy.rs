//! Enforces Kubernetes NetworkPolicies for the pods of a worker. It has its own process and nftables table, so tenant isolation
//! does not depend on the Kubernetes API.

mod compile;
pub(crate) mod controller;
mod node;
mod objects;
mod reference;
mod snapshot;
mod watch;

pub use compile::{TooLarge, compile};
pub use reference::{Connection, Ruling, judge};
pub use snapshot::Snapshot;
