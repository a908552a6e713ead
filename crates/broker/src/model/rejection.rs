//! Why a request is not accepted.

/// Also the response for another account's instance.
pub(crate) const UNKNOWN_INSTANCE: &str = "there is no service instance with this ID";

/// The largest body of a request to either API.
pub(crate) const MAX_BODY_BYTES: usize = 64 * 1024;

/// Why a request is not accepted. The text is for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The request's body is above the limit.
    #[error("the request's body is larger than the limit of {} KiB: send less", MAX_BODY_BYTES / 1024)]
    BodyTooLarge,
    /// The object does not exist, or is another account's.
    #[error("{0}")]
    NotFound(String),
    /// The object no longer exists.
    #[error("{0}")]
    Gone(String),
    /// The instance to update or bind is deleted, never existed, or is another account's.
    #[error("{UNKNOWN_INSTANCE}")]
    NoInstance,
    /// The ID is in use with other attributes.
    #[error("{0}")]
    Conflict(String),
    /// The request is valid, but cannot be fulfilled.
    #[error("{0}")]
    Unprocessable(String),
    /// Another operation is in progress.
    #[error("another operation is in progress: wait for it to finish")]
    Busy,
    /// The client did not accept an asynchronous response.
    #[error("this operation is asynchronous: add accepts_incomplete=true to the query")]
    AsyncRequired,
    /// The client's catalog is out of date.
    #[error("maintenance_info.version is not the catalog's: fetch the catalog again")]
    StaleCatalog,
    /// The store failed. The log has the cause.
    #[error("the broker's store is unavailable: try again later")]
    Unavailable,
}
