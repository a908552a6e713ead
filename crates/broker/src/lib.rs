//! Kubernetes clusters on demand, through the Open Service Broker API.
//!
//! ```text
//! platforms --HTTPS--> api --transactions--> database --watch--> view --> workers --> tasks
//!                                                ^                                     | | |
//!                                                '---------------- progress -----------' | '-> provider (hosts)
//!                                                                                        '---> driver (Kubernetes)
//! ```
//!
//! The API only records what is wanted. Tasks do the work, record each point of no return first, and can be repeated from the
//! start, so any broker can resume what another began. The provisioner supplies the [`driver::Driver`].
//!
//! The `decisions` are pure. `simulation` runs them and the tasks through random faults.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

pub mod model;

pub mod hosts;

pub mod driver;

pub mod decisions;

pub mod storage;

pub mod fleet;
mod shared;

pub mod state;

pub mod replication;
mod transactions;

mod tasks;

pub mod admin;
mod api;

pub mod service;
#[cfg(any(test, feature = "test-util"))]
pub mod simulation;

#[cfg(test)]
mod fixtures;

pub use self::api::tenant::document as tenant_api_document;
