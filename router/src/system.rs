//! Thin wrappers around the kernel and Tokio. They know nothing about requests, routes or tenants.

pub(crate) mod delegate;
pub(crate) mod fairness;
pub(crate) mod state_files;
pub(crate) mod tcp_info;
