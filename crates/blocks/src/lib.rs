//! Finds, sends and applies the changed blocks of a volume's image.
//!
//! An image is a plain file behind a [loop device](device). A BPF program marks the blocks that the device writes. A [`Scanner`]
//! reads the marked blocks, compares them with an index of digests, and writes those that a receiver lacks as a [`diff`].
//!
//! Marks are only a hint. They count if the program has seen as many sectors as the device has, and otherwise the whole image is
//! compared with the index.

#![deny(unsafe_code)]

pub mod btrfs;
#[expect(unsafe_code, reason = "the loop driver's ioctls have no safe wrapper")]
pub mod device;
pub mod diff;
mod image;
mod index;
mod scanner;
#[expect(unsafe_code, reason = "the marks are in memory that the kernel shares")]
mod tracker;

pub use image::{ImageWriter, written_bytes};
pub use scanner::{History, Scanner, Settlement};

/// The unit in which changes are found. It is also the block size of a volume's file system.
pub const BLOCK_BYTES: u64 = 1 << ebpf_common::tracker::BLOCK_SHIFT;

/// A set of block numbers.
type BlockSet = roaring::RoaringTreemap;

/// Applies the bytes as a diff, as the records of one and as a Btrfs stream, for the fuzz target.
///
/// # Panics
/// If a stream that is applied cannot be relayed, or is changed by that.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    let mut relayed = Vec::new();
    let relay = diff::relay(bytes, &mut relayed, |_| Ok(()));
    assert!(bytes.starts_with(&relayed));
    assert!(diff::apply(bytes, |_| Ok(())).is_err() || relay.is_ok() && relayed == bytes);
    let _ = diff::apply_records(bytes, &mut |_| Ok(()));
    let _ = btrfs::apply(bytes, |_| Ok(()));
}
