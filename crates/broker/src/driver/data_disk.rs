//! What the broker asks of a host for its data disk.

/// One step on a node's host. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskWork {
    /// The node.
    pub node: String,
    /// The disk's key.
    pub key: String,
    /// Its serial number.
    pub serial: String,
    /// Its size.
    pub bytes: u64,
    /// What to do.
    pub step: DiskStep,
}

/// The kinds of [`DiskWork`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskStep {
    /// Only log in.
    Reach,
    /// Create the file system of a blank disk.
    Format,
    /// Copy the host's data to the disk, and use it there from now on.
    Adopt,
    /// Use the data that the disk has, and grow its file system to its size.
    Mount,
    /// Drain a working node, and flush what its pods have written.
    Vacate,
}
