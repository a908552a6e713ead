//! The route registry: routes that announce themselves, kept outside of the routers.
//!
//! ```text
//! registrars, operators --HTTPS--> api (auth, claims) --transactions--> store
//!                                                                        |
//!                          control (snapshot) <--changes-- follow <--watch
//! ```
//!
//! Every router follows the store; those that listen serve the API as well. Nothing here knows of requests.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

#![forbid(unsafe_code)]

pub use store;

pub mod metrics;
pub mod problem;
pub mod record;
pub mod tenant_locks;

pub mod keys;
pub mod own_changes;
pub mod route;

pub mod acme;
pub mod claims;
pub mod client_cas;

pub mod view;

pub mod auth;

pub mod server;
pub mod shared;

pub mod check;
pub mod copy;
pub mod last_known;
pub mod store_id;
pub mod tickets;
pub mod upkeep;

pub mod change;
pub mod follow;
pub mod left_behind;

pub mod api;

#[cfg(test)]
mod tests;
