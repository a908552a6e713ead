//! What a bundle's own Gatehouse binaries support.

use std::collections::BTreeSet;
use std::io::{self, Read, Seek};
use std::sync::{Mutex, PoisonError};

use linking::capability::{Capability, OWNER};
use object::elf::FileHeader64;
use object::read::elf::{FileHeader as _, ProgramHeader as _};
use object::{Endianness, ReadCache};

use super::Bundle;
use crate::model::render::platform::Record;

const CHUNK_BYTES: u64 = 1 << 18;

/// The fields that were found, with their binaries' SHA-256: the broker opens its bundle for every health check. A miss is not
/// cached, since it may come from a damaged copy.
static FOUND: Mutex<BTreeSet<(&str, String)>> = Mutex::new(BTreeSet::new());

impl Bundle {
    /// See [`Stack::has_old_binaries`](crate::model::stack::Stack::has_old_binaries).
    pub(crate) fn has_old_binaries(&self) -> bool {
        self.binary_lacks("nodeguard", Capability::DefaultDeny)
            || self.binary_lacks("router", Capability::MutualTls)
    }

    /// Whether a binary of the bundle is too old for something. One that is missing or unreadable is reported elsewhere.
    pub(crate) fn binary_lacks(&self, name: &str, capability: Capability) -> bool {
        let Some(item) = self.item(name) else {
            return false;
        };
        let Ok(binary) = self.reader(item) else {
            return false;
        };
        match (declared(binary), legacy_marker(capability)) {
            (Some(names), _) => !names.split('\0').any(|name| name == capability.name()),
            (None, Some(marker)) => lacks(marker, &item.sha256, || self.reader(item)),
            (None, None) => true,
        }
    }
}

/// The names in a binary's note. It is found by its segment, which `strip` keeps.
fn declared(binary: impl Read + Seek) -> Option<String> {
    let data = &ReadCache::new(binary);
    let header = FileHeader64::<Endianness>::parse(data).ok()?;
    let endian = header.endian().ok()?;
    for segment in header.program_headers(endian, data).ok()? {
        let Ok(Some(mut notes)) = segment.notes(endian, data) else {
            continue;
        };
        while let Ok(Some(note)) = notes.next() {
            if note.name() == OWNER {
                return Some(String::from_utf8_lossy(note.desc()).into_owned());
            }
        }
    }
    None
}

/// Releases up to 0.2.0 have no note. Those that have the capability contain this text.
fn legacy_marker(capability: Capability) -> Option<&'static str> {
    match capability {
        Capability::DefaultDeny => Some("confirm_within"),
        Capability::NetworkPolicy => Some("NetworkPolicies"),
        Capability::MutualTls => Some("admin_allow"),
        Capability::Oidc => Some("openid-configuration"),
        Capability::Platform => Some(Record::PATH),
        _ => None,
    }
}

fn lacks<R: Read>(field: &'static str, sha256: &str, open: impl FnOnce() -> io::Result<R>) -> bool {
    let found = || FOUND.lock().unwrap_or_else(PoisonError::into_inner);
    let key = (field, sha256.to_owned());
    if found().contains(&key) {
        return false;
    }
    let result = open().and_then(|it| contains(it, field)).ok();
    found().extend((result == Some(true)).then_some(key));
    result == Some(false)
}

fn contains(mut binary: impl Read, text: &str) -> io::Result<bool> {
    let mut window = Vec::new();
    while binary.by_ref().take(CHUNK_BYTES).read_to_end(&mut window)? > 0 {
        if memchr::memmem::find(&window, text.as_bytes()).is_some() {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(text.len()));
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    linking::capabilities!(Oidc, EdgeRole);

    #[test]
    fn a_binary_has_what_its_note_declares() {
        let names = |path| declared(std::fs::File::open(path).unwrap());
        assert_eq!(
            names("/proc/self/exe").unwrap().trim_end_matches('\0'),
            "oidc\0edge-role"
        );
        assert_eq!(names("/bin/sh"), None);
    }

    #[test]
    fn a_binary_is_read_only_until_its_field_is_found() {
        let lacks = |sha256, text: &str| lacks("field", sha256, || Ok(text.as_bytes()));
        assert!(lacks("a", "damaged"));
        assert!(!lacks("a", "a field"));
        assert!(!lacks("a", "not read"));
        assert!(lacks("b", "old"));
    }

    #[test]
    fn a_field_is_found_across_the_end_of_a_chunk() {
        for offset in CHUNK_BYTES - 6..CHUNK_BYTES + 2 {
            let binary = || io::repeat(0).take(offset).chain(&b"field\0"[..]);
            assert!(contains(binary(), "field").unwrap(), "{offset}");
            assert!(!contains(binary(), "fields").unwrap(), "{offset}");
        }
    }
}
