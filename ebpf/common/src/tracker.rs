//! The settings and the map of the program that tracks writes to a volume's loop device.
//!
//! The map is an array of 64-bit words. The first counts sectors, and the others have one bit for each block of the device.

/// A block has `1 << BLOCK_SHIFT` bytes.
pub const BLOCK_SHIFT: u32 = 12;
/// A sector has `1 << SECTOR_SHIFT` bytes, on any device.
pub const SECTOR_SHIFT: u32 = 9;
/// The index of the word that counts the sectors whose blocks have been marked.
pub const COUNT_WORD: u32 = 0;
/// The index of the word with the first 64 blocks.
pub const FIRST_MARK_WORD: u32 = 1;

/// The index of the device's `diskseq` in the settings. The kernel gives each attachment of a loop device a new one.
pub const DISK_SEQUENCE: usize = 0;
/// The kernel's members whose offsets follow in the settings, in this order. Rust has no CO-RE relocations for them.
pub const MEMBERS: [(&str, &str); 5] = [
    ("request", "q"),
    ("request_queue", "disk"),
    ("gendisk", "diskseq"),
    ("request", "cmd_flags"),
    ("request", "__sector"),
];
/// The values that the loader sets.
pub type Settings = [u64; 1 + MEMBERS.len()];
