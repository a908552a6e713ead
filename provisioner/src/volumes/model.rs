//! What is known of volumes, and where they go. Pure.

pub(crate) mod catalog;
pub(crate) mod placement;
pub(crate) mod state;
