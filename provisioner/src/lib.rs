//! Makes Kubernetes clusters on hosts that are reached by SSH, and keeps them as `cluster.yaml` says.
//!
//! What should be ([`config::cluster`], [`render`]) is held against what the hosts say ([`facts`]). The difference is a
//! [`plan`], a value that can be shown; [`execute`] does it. ARCHITECTURE.md follows one role through the files.

#![forbid(unsafe_code)]

pub mod agent;
pub mod backup;
pub mod balance;
pub mod bundle;
pub mod cli;
pub mod component;
pub mod edge;
pub mod environment;
pub mod error;
pub mod execute;
pub mod facts;
pub mod health;
pub mod identity;
mod inventory;
pub mod layout;
pub mod operations;
pub mod phases;
pub mod pki;
pub mod plan;
pub mod preflight;
pub mod progress;
pub mod protocol;
pub mod remote;
pub mod render;
mod service;
pub mod sha256;
pub mod stack;
pub mod state;
pub mod state_home;
pub mod survey;
pub mod untrusted;
pub mod verify;
