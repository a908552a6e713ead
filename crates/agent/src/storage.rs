//! Persistent volumes on a worker. Each is an ext4 image, mounted through a loop device. The crate `blocks` finds its changes.
//!
//! A PersistentVolume names the worker and the copy that hold its data ([`volume`]), so one API request commits a move or a
//! restore. The controller makes the worker follow those objects. The provisioner copies data with [`jobs`].
//!
//! An image that has been in service is deleted only on its owner's request, or when a verified copy exists. No timer deletes one,
//! and neither does the absence of an object.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

mod sparse;
mod system;
pub mod volume;

mod mounts;
mod records;
pub mod snapshot;
mod space;

mod container;
mod history;
mod pause;
pub mod stream;

mod disk;

mod export;
mod import;
mod receive;
pub(crate) mod shutdown;

pub mod data_disk;
mod server;

pub(crate) mod controller;
pub mod jobs;
