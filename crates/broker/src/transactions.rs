//! The requests of platforms and operators. Each reads records, applies a decision and commits the result.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub(crate) mod bindings;
pub(crate) mod instances;
pub(crate) mod operator;
