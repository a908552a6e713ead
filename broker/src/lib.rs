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
//! The decisions are pure: `gate` permits destruction, `limits` bounds replacements, `slots` chooses hosts, `rollout` paces
//! changes to many clusters, and `schedule` says what is due. `simulation` runs them and the tasks through random faults.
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
pub mod driver;
mod situation;

mod gate;
mod limits;
mod orders;
mod rollout;

pub mod commands;
mod slots;

mod health;
mod schedule;

mod view;

pub mod fleet;
mod shared;

pub mod state;

mod bindings;
mod instances;
mod operator;
mod tasks;
mod upkeep;

pub mod admin;
mod api;
mod workers;

pub mod service;
#[cfg(any(test, feature = "test-util"))]
pub mod simulation;

#[cfg(test)]
mod fixtures;
