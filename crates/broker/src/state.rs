//! The broker's own state: whether it can be trusted, and how it is backed up and recovered.

pub(crate) mod adoption;
mod audit;
pub(crate) mod auditor;
mod directory;
mod dump;
pub mod last_known;
pub mod provided;
mod reconcile;
mod recovery;
pub(crate) mod replica;
pub(crate) mod storage;

pub use self::adoption::{AdoptionReport, PresentedOrder, UnprovenOrder, secrets_serial};
pub use self::dump::Dump;
pub(crate) use self::recovery::resolve;
pub use self::recovery::{AdoptionRequest, Corrections, Recovery};
