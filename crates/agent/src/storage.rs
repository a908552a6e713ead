//! Persistent volumes on a worker. Each is a preallocated ext4 image, mounted through a loop device.
//!
//! A PersistentVolume names the worker and the copy that hold its data ([`volume`]), so one API request commits a move or a
//! restore. The controller makes the worker follow those objects. The provisioner copies data with [`jobs`].
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

mod sparse;
pub mod stream;
pub mod volume;

mod mounts;

mod disk;
mod pause;

mod export;
mod import;

mod server;

pub(crate) mod controller;
pub mod jobs;
