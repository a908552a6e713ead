//! Why a call to the pool fails.

/// Why a call to the pool fails.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PoolError {
    /// No host has the requested size, so a retry is futile.
    #[error("{0}")]
    NoCapacity(String),
    /// Hosts that await reinstallation fill the tenant's quota.
    #[error("{0}")]
    OverQuota(String),
    /// The request is invalid, or not allowed in the host's state.
    #[error("{0}")]
    Rejected(String),
    /// A hook failed.
    #[error("{0}")]
    Hook(String),
    /// The state directory cannot be read or written.
    #[error("{0}")]
    Storage(String),
}
