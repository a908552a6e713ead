//! The records, and the values that they are made of.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub mod access_log;
pub(crate) mod bounds;
pub mod clock;
pub mod failure;
pub mod infrastructure;
pub mod obstacle;
pub(crate) mod random;
pub mod rejection;

pub(crate) mod lookup;
pub mod parameters;

pub mod record;

pub(crate) mod situation;
pub mod traffic;
