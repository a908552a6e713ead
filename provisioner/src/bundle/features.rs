//! What a bundle's own Gatehouse binaries support.
//!
//! Their version in the manifest is a directory name that the operator chose, and they may be built for another system, so
//! they are neither trusted by version nor run. A binary that parses a configuration field contains that field's name.

use std::io::{self, Read};

use super::Bundle;

/// For each binary, a field that releases without tenant isolation lack.
const FIELDS: [(&str, &str); 2] = [("nodeguard", "confirm_within"), ("router", "admin_allow")];
const CHUNK_BYTES: u64 = 1 << 18;

impl Bundle {
    /// See [`Stack::has_old_binaries`](crate::stack::Stack::has_old_binaries). An unreadable item is damaged, not old.
    pub(crate) fn has_old_binaries(&self) -> bool {
        FIELDS.iter().any(|(name, field)| {
            let found = self.item(name).map(|it| contains(self.reader(it)?, field));
            matches!(found, Some(Ok(false)))
        })
    }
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
    fn a_field_is_found_across_the_end_of_a_chunk() {
        for offset in CHUNK_BYTES - 6..CHUNK_BYTES + 2 {
            let binary = || io::repeat(0).take(offset).chain(&b"field\0"[..]);
            assert!(contains(binary(), "field").unwrap(), "{offset}");
            assert!(!contains(binary(), "fields").unwrap(), "{offset}");
        }
    }
}
