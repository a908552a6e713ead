//! The control plane: from files and the registry to a published snapshot, now and after each
//! change.
//!
//! [`load`] reads, [`standing`] decides which state of each file is in force, [`build`] brings it into
//! the table of routes, [`registry`] does the same with the registry's changes, [`Control`] publishes
//! and keeps what a later change is compared with, [`last_good`] what a later start falls back on,
//! [`watch`] notices changes of files. Nothing here is on the request path, and a bad file changes
//! nothing.

pub mod build;
mod change;
mod checks;
mod files;
mod intern;
mod last_good;
pub mod listing;
pub mod load;
mod log;
mod names;
mod publish;
mod refresh;
mod registry;
mod resolver;
mod standing;
mod superseded;
#[cfg(test)]
pub(crate) mod tests;
mod unavailable;
mod uncovered;
pub mod watch;

pub use self::registry::{LeftOut, LeftOutReason, UnusableEndpoint};
pub use build::Refused;
pub use files::{FileConflict, FileRule};
pub use publish::{Control, Outcome, RegistryStatus, ReloadReport, Status};
pub use refresh::refresh_names;
pub(crate) use resolver::Resolver;
pub use superseded::drop_superseded;
pub use uncovered::{Names, Uncovered, look_for_uncovered};
