//! What a cluster should be (`stack`, `render`, `bundle`), what it is (`kube`, `state`), and the difference (`plan`). Nothing here
//! contacts a host.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub(crate) mod input;
pub(crate) mod target;
pub(crate) mod untrusted;

pub(crate) mod problem;
pub(crate) mod recipients;
pub mod stack;

pub(crate) mod error;
pub mod render;

pub(crate) mod bundle;
pub(crate) mod kube;
pub(crate) mod pki;

pub(crate) mod state;

pub(crate) mod plan;
