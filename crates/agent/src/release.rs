//! The release of Gatehouse's binaries in a bundle or on a host, relative to this one.
//!
//! The provisioner installs and upgrades the binaries of its own release and of the previous one. It refuses older ones before it
//! changes anything, so no other code has to know them.

use std::io::{Read, Seek};

use linking::release::{NUMBER, OWNER};
use object::elf::FileHeader64;
use object::read::elf::{FileHeader as _, ProgramHeader as _};
use object::{Endianness, ReadCache};
use serde::{Deserialize, Serialize};

/// The version of [`GatehouseRelease::Previous`].
pub const PREVIOUS_VERSION: &str = "0.3.0";

/// The bundle items that declare their release.
pub const BINARIES: [&str; 4] = ["provisioner", crate::binary::NAME, "nodeguard", "router"];

/// The notes of 0.2.0 and 0.3.0 have the same number. Only a binary of 0.3.0 lists one of these features.
const FEATURES_OF_PREVIOUS: [&[u8]; 3] = [b"tokens", b"deny-list", b"name-server"];

/// The age of a binary, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GatehouseRelease {
    /// Older than the previous release.
    Unsupported,
    /// The previous release, which rejects the settings that this one adds.
    Previous,
    /// This release, or a newer one.
    Current,
}

impl GatehouseRelease {
    /// The release that a binary's ELF note declares.
    pub fn of(binary: impl Read + Seek) -> Self {
        declared(binary).unwrap_or(Self::Unsupported)
    }

    /// Whether the binary knows every setting of this release.
    #[must_use]
    pub fn is_current(self) -> bool {
        self == Self::Current
    }
}

/// The note is found by its segment, which `strip` keeps.
fn declared(binary: impl Read + Seek) -> Option<GatehouseRelease> {
    let data = &ReadCache::new(binary);
    let header = FileHeader64::<Endianness>::parse(data).ok()?;
    let endian = header.endian().ok()?;
    for segment in header.program_headers(endian, data).ok()? {
        let Ok(Some(mut notes)) = segment.notes(endian, data) else {
            continue;
        };
        while let Ok(Some(note)) = notes.next() {
            if note.name() == OWNER {
                return Some(classify(note.n_type(endian).0, note.desc()));
            }
        }
    }
    None
}

fn classify(number: u32, descriptor: &[u8]) -> GatehouseRelease {
    let mut features = descriptor.split(|byte| *byte == 0);
    if number >= NUMBER {
        GatehouseRelease::Current
    } else if number + 1 == NUMBER && features.any(|it| FEATURES_OF_PREVIOUS.contains(&it)) {
        GatehouseRelease::Previous
    } else {
        GatehouseRelease::Unsupported
    }
}

#[cfg(test)]
mod tests {
    use super::GatehouseRelease::{Current, Previous, Unsupported};
    use super::*;

    linking::declare_release!();

    #[test]
    fn a_binary_is_of_the_release_that_its_note_declares() {
        let release = |path| GatehouseRelease::of(std::fs::File::open(path).unwrap());
        assert_eq!(release("/proc/self/exe"), Current);
        assert_eq!(release("/bin/sh"), Unsupported);
    }

    #[test]
    fn the_node_guards_of_0_2_0_and_0_3_0_are_told_apart() {
        let older = "default-deny\0network-policy\0edge-role\0";
        assert_eq!(classify(1, older.as_bytes()), Unsupported);
        assert_eq!(
            classify(1, format!("{older}deny-list\0").as_bytes()),
            Previous
        );
    }
}
