//! From `cluster.yaml` to a plan: `survey` gathers the facts, `preflight` finds problems, and `planner` runs the phases.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub(crate) mod preflight;

pub(crate) mod planner;

pub(crate) mod survey;
