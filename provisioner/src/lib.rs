//! Makes Kubernetes clusters on hosts that are reached by SSH, and keeps them as `cluster.yaml` says.
//!
//! [`operations`] is the library's interface, and [`cli`] a shell around it. An operation compares the desired state
//! ([`config::cluster`], [`render`]) with what the hosts report ([`facts`]). The difference is a plan, a value that can be shown
//! and then executed. ARCHITECTURE.md follows one role through the files.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

pub mod component;
mod input;
pub mod isolation;
mod problem;
mod sha256;
pub mod stack;
mod untrusted;

mod bundle;
mod error;
mod layout;

pub mod facts;
pub mod identity;
pub mod render;

mod pki;
pub mod protocol;
mod state;
mod state_home;

mod agent;
mod edge;
mod plan;
pub mod remote;

mod balance;
mod environment;
mod inventory;
mod wireguard;

mod site;

mod backup;

mod phases;

mod health;
mod restore;

mod addons;
mod verify;

mod execute;
mod preflight;

mod planner;

mod progress;
mod survey;

pub mod operations;

mod service;

pub mod cli;
