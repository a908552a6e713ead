//! Where hosts come from: the provider protocol, and the built-in pool that implements it.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub mod first_boot;
mod program;

pub mod provider;

pub mod pool;
