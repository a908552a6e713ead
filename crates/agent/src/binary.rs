//! The agent's own binary, which is installed next to the provisioner.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Its file name and bundle item. Preflight knows the load balancer's ports by the prefix `provisioner`.
pub const NAME: &str = "provisioner-agent";

pub(crate) const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (source ",
    env!("SOURCE_HASH"),
    ")"
);

/// Reads the agent next to `provisioner`, if it is complete and was built from the same sources as this code.
///
/// Both files must have the same owner: hosts run it as root, and the directory may be `/tmp`.
#[must_use]
pub fn next_to(provisioner: &Path) -> Option<Vec<u8>> {
    let mut file = File::open(provisioner.with_file_name(NAME)).ok()?;
    if file.metadata().ok()?.uid() != provisioner.metadata().ok()?.uid() {
        return None;
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    end_of_segments(&bytes)?;
    memchr::memmem::find(&bytes, VERSION.as_bytes()).map(|_| bytes)
}

/// Where the loaded part of a 64-bit little-endian ELF file ends. `None` for a truncated file, or one of another format.
#[must_use]
pub fn end_of_segments(bytes: &[u8]) -> Option<usize> {
    let number = |at: usize, size: usize| -> Option<usize> {
        let mut whole = [0; 8];
        whole[..size].copy_from_slice(bytes.get(at..at.checked_add(size)?)?);
        usize::try_from(u64::from_le_bytes(whole)).ok()
    };
    if !bytes.starts_with(b"\x7fELF\x02\x01") {
        return None;
    }
    let (table, size, count) = (number(0x20, 8)?, number(0x36, 2)?, number(0x38, 2)?);
    let mut end = table.checked_add(size.checked_mul(count)?)?;
    for entry in 0..count {
        let entry = table + entry * size;
        let (offset, length) = (number(entry + 0x08, 8)?, number(entry + 0x20, 8)?);
        end = end.max(offset.checked_add(length)?);
    }
    (end >= 0x40 && end <= bytes.len()).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_agent_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let (path, binary) = (
            directory.path().join(NAME),
            std::fs::read("/bin/sh").unwrap(),
        );
        for (length, is_used) in [(binary.len(), true), (binary.len() / 2, false), (0, false)] {
            std::fs::write(&path, [&binary[..length], VERSION.as_bytes()].concat()).unwrap();
            assert_eq!(next_to(&path).is_some(), is_used, "{length}");
        }
    }
}
