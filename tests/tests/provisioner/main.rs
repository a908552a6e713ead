//! The parts of the provisioner that need no cluster.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod agent;
mod backup_verify;
mod balance;
mod check;
mod library;
mod linking;
mod released;
mod repository_keys;
mod snapshots;
