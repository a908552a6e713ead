//! Makes Kubernetes clusters on hosts that are reached by SSH, and keeps them as `cluster.yaml` says.
//!
//! [`operations`] is the library's interface, and [`cli`] a shell around it. An operation compares the desired state
//! ([`config::cluster`], [`model::render`]) with what the hosts report ([`facts`]). The difference is a plan, a value that can be shown
//! and then executed. ARCHITECTURE.md follows one role through the files.
//!
//! The modules below stand on floors; see CONTRIBUTING.md. `platform` and `volumes` each have a part on several floors.

#![forbid(unsafe_code)]

pub use agent::{call, component, facts, identity, isolation, protocol};

pub mod model;

mod fetch;
pub mod host;

mod backup;

mod phases;

mod checks;

mod installers;

mod planning;

mod execution;

pub mod operations;

mod service;

pub mod cli;

mod platform;
mod volumes;

#[cfg(feature = "test-util")]
pub use crate::volumes::backup::simulation;
