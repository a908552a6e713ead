//! Whether a live cluster works: `health` only reads, and `verify` runs a test application.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub(crate) mod health;

pub(crate) mod verify;
