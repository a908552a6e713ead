//! Persistent volumes: where they are placed, and how they are moved, backed up and restored. The workers' side is
//! [`agent::storage`].
//!
//! These modules share the floors of the crate: each stands on the floor that has its name.

pub(crate) mod backup;
pub(crate) mod checks;
pub(crate) mod cli;
pub(crate) mod model;
pub(crate) mod operations;
pub(crate) mod phases;
pub(crate) mod service;
