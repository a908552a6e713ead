//! A cluster renews its own certificates, without the provisioner.
//!
//! A timer on each master renews that master's certificates, then the workers', then Linkerd's. The master connects to each
//! worker, which makes its own keys, and signs only what the master's [`Settings`] list for that address. So no private key leaves
//! its host, and neither a worker nor the tenant, who controls the Kubernetes API, chooses what is signed.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

mod schedule;
mod settings;

mod cluster_lock;
mod connection;
mod local;
mod signing;

pub mod mesh;
pub(crate) mod worker;

pub(crate) mod master;

#[cfg(test)]
mod tests;

pub use self::local::JOURNALS;
pub use self::settings::{Cluster, Consumer, SETTINGS, Settings, Worker};

/// The timer on a master.
pub const TIMER: &str = "gatehouse-renew.timer";
/// The server on a worker.
pub const SERVER: &str = "gatehouse-renewal-server.service";
