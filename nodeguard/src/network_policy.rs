//! Enforces Kubernetes NetworkPolicies for the pods of a worker. It has its own process and nftables table, so tenant isolation
//! does not depend on the Kubernetes API.

mod compile;
#[cfg(feature = "kubernetes")]
pub(crate) mod controller;
pub(crate) mod directory;
mod node;
mod objects;
mod reference;
mod snapshot;
#[cfg(feature = "kubernetes")]
mod watch;

pub use compile::{TooLarge, compile};
pub use reference::{Connection, Ruling, judge};
pub use snapshot::Snapshot;
