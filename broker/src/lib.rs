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
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

mod accounts;
pub mod backups;
pub mod clock;
pub mod failure;
pub mod key;
mod program;
mod random;
pub mod rejection;

pub mod parameters;
pub mod provider;

pub mod pool;
pub mod record;

mod catalog;
mod database;
mod schedule;
mod slots;

pub mod driver;
mod orders;
mod rollout;
mod view;

pub mod fleet;
mod health;
mod shared;

mod bindings;
mod instances;
mod operator;
mod tasks;
mod upkeep;

pub mod admin;
mod api;
mod workers;

pub mod service;

#[cfg(test)]
mod fixtures;
