//! The broker: its API, its tasks, its host providers and the operator's commands.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod api;
mod client;
mod departures;
mod fleet;
mod history;
mod kills;
mod lifecycle;
mod login;
mod maintenance;
mod openstack;
mod platform;
mod pool;
mod pressure;
mod queueing;
mod released;
mod replication;
mod safety;
mod scale;
mod several;
mod shares;
mod store;
mod tenant_api;
mod tokens;
