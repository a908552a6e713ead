//! A finding of a preflight check.

/// What is wrong, and where.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Problem {
    /// The host.
    pub host: String,
    /// What is wrong with it, and what would be right.
    pub what: String,
    /// Whether nothing can be done before it is mended; else it is told of only.
    pub fatal: bool,
}
