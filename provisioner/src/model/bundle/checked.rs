//! Items whose SHA-256 was computed on this machine before, known again by their BLAKE3.
//!
//! Every byte is checked before it is sent and again when it arrives. By SHA-256 that is most of the work of sending, unless the
//! processor has instructions for it; BLAKE3 is as hard to deceive and many times as quick. No manifest is believed about it:
//! a note is made here, of bytes that had the SHA-256. It says something of contents alone, so it never goes stale.

use std::fs::DirBuilder;
use std::io::{self, Read, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use agent::sha256::{self, Sum};
use daemon::files::{self, Replacement};

/// A folder with a note for each item: its name is the SHA-256, its text the BLAKE3.
#[derive(Clone, Debug)]
pub struct Checked {
    folder: PathBuf,
}

impl Checked {
    /// Those that are noted in this folder, which need not be there yet.
    #[must_use]
    pub fn at(folder: PathBuf) -> Self {
        Self { folder }
    }

    /// The BLAKE3 of the bytes that have this SHA-256, in hexadecimal digits. A note that others could have written is none.
    #[must_use]
    pub fn blake3(&self, sha256: &str) -> Option<String> {
        let digits = 2 * blake3::OUT_LEN as u64;
        let note = files::read_owners(&self.folder.join(sha256), digits).ok()?;
        Some(blake3::Hash::from_hex(note).ok()?.to_hex().to_string())
    }

    /// The SHA-256 of what `open` gives, without computing it if these are the bytes that were `expected` before.
    pub(super) fn sha256<R: Read>(
        &self,
        expected: &str,
        open: impl Fn() -> io::Result<R>,
    ) -> io::Result<String> {
        let mut quick = blake3::Hasher::new();
        if let Some(noted) = self.blake3(expected)
            && *quick.update_reader(open()?)?.finalize().to_hex() == noted
        {
            return Ok(expected.to_owned());
        }
        // Both in one reading: a file may change between two.
        let mut sum = Sum::default();
        quick.reset();
        sha256::pieces(open()?, |piece| {
            sum.add(piece);
            quick.update(piece);
        })?;
        let found = sum.finish();
        if found == expected {
            // Without the note everything takes longer, and nothing else.
            let _ = self.note(expected, quick.finalize());
        }
        Ok(found)
    }

    fn note(&self, sha256: &str, blake3: blake3::Hash) -> io::Result<()> {
        let mut folder = DirBuilder::new();
        folder.recursive(true).mode(0o700).create(&self.folder)?;
        let mut note = Replacement::begin(&self.folder.join(sha256), 0o600)?;
        note.write_all(blake3.to_hex().as_bytes())?;
        note.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Of "abc".
    const BLAKE3: &str = "6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85";

    fn sum(checked: &Checked, bytes: &str) -> String {
        let open = || Ok(bytes.as_bytes());
        checked.sha256(&sha256::of("abc"), open).unwrap()
    }

    #[test]
    fn only_what_has_its_sha256_is_noted_and_damage_shows_afterwards_too() {
        let folder = tempfile::tempdir().unwrap();
        let checked = Checked::at(folder.path().join("new/checked"));
        let abc = sha256::of("abc");
        assert_eq!(sum(&checked, "abd"), sha256::of("abd"));
        assert_eq!(checked.blake3(&abc), None);
        for bytes in ["abc", "abc", "abd", "ab", ""] {
            assert_eq!(sum(&checked, bytes), sha256::of(bytes));
            assert_eq!(checked.blake3(&abc).as_deref(), Some(BLAKE3));
        }
    }

    #[test]
    fn a_note_that_is_wrong_or_open_to_others_is_made_anew() {
        let folder = tempfile::tempdir().unwrap();
        let checked = Checked::at(folder.path().to_owned());
        let abc = sha256::of("abc");
        let note = |text: &str, mode: u32| {
            fs::write(folder.path().join(&abc), text).unwrap();
            fs::set_permissions(folder.path().join(&abc), Permissions::from_mode(mode)).unwrap();
        };
        let other = blake3::hash(b"abd").to_hex();
        for text in ["", "torn", &other, &BLAKE3.repeat(2)] {
            note(text, 0o600);
            assert_eq!(sum(&checked, "abc"), abc);
            assert_eq!(checked.blake3(&abc).as_deref(), Some(BLAKE3));
        }
        note(&other, 0o666);
        assert_eq!(sum(&checked, "abd"), sha256::of("abd"));
    }

    #[test]
    fn where_nothing_can_be_noted_everything_is_computed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let checked = Checked::at(file.path().join("checked"));
        assert_eq!(sum(&checked, "abc"), sha256::of("abc"));
        assert_eq!(checked.blake3(&sha256::of("abc")), None);
    }
}
