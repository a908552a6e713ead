//! The operations on volumes, and their part of a cluster's restore. [`crate::operations`] exports the public ones.

pub(crate) mod claims;
mod corrections;
pub(crate) mod move_volume;
mod new_claim;
pub(crate) mod objects;
pub(crate) mod point_file;
pub(crate) mod recovery;
pub(crate) mod rescue;
