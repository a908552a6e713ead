//! The platform: the edge hosts with their routers and brokers, as `platform.yaml` describes them.
//!
//! Its hosts are planned and changed like a cluster's, with other components. These modules share the floors of the crate: each
//! stands on the floor that has its name.

pub(crate) mod backup;
pub(crate) mod cli;
pub(crate) mod model;
pub mod operations;
pub(crate) mod phases;
pub(crate) mod planning;
