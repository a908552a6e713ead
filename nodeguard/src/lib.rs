//! The node guard: the isolated ports of a node answer to the cluster's own nodes and to the
//! routers, and to nobody else. With `inbound`, everything else is closed too, unless it is listed.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![deny(unsafe_code)]
#![cfg_attr(not(feature = "kubernetes"), allow(dead_code))]

pub mod conntrack_usage;
pub mod deadline;
pub mod decision;
pub mod devices;
pub mod lock;
pub mod policy;
pub mod recovery;
pub mod ruleset;
pub mod socket_diag;
pub mod sockets;

pub mod load;
pub mod nft;
pub mod routes;
pub mod safeguard;
pub mod state;
pub mod status;
pub mod verdict;

pub mod network_policy;

pub mod audit;
pub mod bpf;
pub mod control;
pub mod drops;
pub mod explain;
pub mod surroundings;

pub mod compile;
pub mod metrics;
pub mod verify;
pub mod warnings;

pub mod guard;

pub mod service;

pub mod cli;

/// Folder of the last good policy, unless `nodeguard.yaml` says otherwise.
pub const STATE: &str = "/var/lib/nodeguard";
/// Folder of the control socket and the BPF pins, unless `nodeguard.yaml` says otherwise.
pub const RUNTIME: &str = "/run/nodeguard";
