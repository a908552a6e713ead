//! What a bundle's own Gatehouse binaries support.
//!
//! Their version in the manifest is a directory name that the operator chose, and they may be built for another system, so
//! they are neither trusted by version nor run. A binary that parses a configuration field contains that field's name.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::{Mutex, PoisonError};

use super::Bundle;

/// For each binary, a field that releases without tenant isolation lack.
const FIELDS: [(&str, &str); 2] = [("nodeguard", "confirm_within"), ("router", "admin_allow")];
const CHUNK_BYTES: u64 = 1 << 18;

/// The fields that were found, with their binaries' SHA-256: the broker opens its bundle for every health check. A miss is not
/// cached, since it may come from a damaged copy.
static FOUND: Mutex<BTreeSet<(&str, String)>> = Mutex::new(BTreeSet::new());

impl Bundle {
    /// See [`Stack::has_old_binaries`](crate::model::stack::Stack::has_old_binaries). An unreadable item is damaged, not old.
    pub(crate) fn has_old_binaries(&self) -> bool {
        FIELDS
            .iter()
            .any(|(name, field)| self.binary_lacks(name, field))
    }

    /// Whether its node guard has the edge role, which came with this metric.
    pub(crate) fn supports_edge_role(&self) -> bool {
        !self.binary_lacks("nodeguard", "nodeguard_conntrack_entries")
    }

    /// Whether a binary of the bundle predates the feature that this text belongs to.
    pub(crate) fn binary_lacks(&self, name: &str, text: &'static str) -> bool {
        self.item(name)
            .is_some_and(|it| lacks(text, &it.sha256, || self.reader(it)))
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
