//! Access to the hosts and the route registry. A `site` is all hosts of a cluster, connected through the transport of an
//! `environment`.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub(crate) mod cancel;
pub(crate) mod dns;

pub(crate) mod edge;
pub(crate) mod inventory;
pub mod remote;
pub(crate) mod state_home;

pub(crate) mod environment;

pub(crate) mod wait;

pub(crate) mod site;

#[cfg(test)]
pub(crate) mod scripted;
