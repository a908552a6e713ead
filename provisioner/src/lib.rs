//! Makes Kubernetes clusters on hosts that are reached by SSH, and keeps them as `cluster.yaml` says.
//!
//! [`operations`] is the library's interface, and [`cli`] a shell around it. An operation compares the desired state
//! ([`config::cluster`], [`render`]) with what the hosts report ([`facts`]). The difference is a plan, a value that can be shown
//! and then executed. ARCHITECTURE.md follows one role through the files.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

pub use agent::{component, facts, identity, isolation, protocol};
use agent::{layout, sha256};

mod input;
mod problem;
pub mod stack;
mod untrusted;

mod error;

pub mod render;

mod bundle;
mod kube;

mod pki;
mod state;
mod state_home;

mod edge;
mod plan;
pub mod remote;

mod environment;
mod inventory;

mod wait;

mod site;

mod backup;

mod phases;

mod health;
mod restore;

mod installers;
mod verify;

mod execute;
mod preflight;

mod planner;

mod progress;
mod survey;

pub mod operations;

mod service;

pub mod cli;

#[cfg(test)]
mod scripted;
