//! The broker's own state: whether it can be trusted, and how it is backed up and recovered.

mod audit;
pub(crate) mod auditor;
mod directory;
mod dump;
mod reconcile;
mod recovery;
pub(crate) mod replica;
pub(crate) mod storage;

pub use self::dump::Dump;
pub(crate) use self::recovery::resolve;
pub use self::recovery::{Corrections, Recovery};
