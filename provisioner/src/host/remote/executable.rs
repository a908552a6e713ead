//! The agent, as hosts get it.

use std::fs;
use std::io;
use std::path::Path;

use agent::binary::end_of_segments;
use agent::sha256;

/// A program for Linux, without the parts that only debuggers read: those are most of it.
#[derive(Clone, PartialEq, Eq)]
pub struct Executable {
    pub(super) bytes: Vec<u8>,
    sha256: String,
}

impl std::fmt::Debug for Executable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Executable({}, {} bytes)", self.sha256, self.bytes.len())
    }
}

impl Executable {
    /// The agent that was installed with this provisioner. Without it, the provisioner itself, which contains the same code and
    /// is only larger. The bytes stay in memory, so a later upgrade of either file does not affect this process.
    ///
    /// # Errors
    /// If neither can be read.
    pub fn agent() -> io::Result<Self> {
        match agent::binary::next_to(&std::env::current_exe()?) {
            Some(bytes) => Ok(Self::new(bytes)),
            None => Self::own(),
        }
    }

    /// The program that runs.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn own() -> io::Result<Self> {
        // Not by its name: an upgrade may have put another one there.
        Self::read(Path::new("/proc/self/exe"))
    }

    /// The `provisioner-agent` or `provisioner` at this path.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        fs::read(path).map(Self::new)
    }

    fn new(mut bytes: Vec<u8>) -> Self {
        strip(&mut bytes);
        let sha256 = sha256::of(&bytes);
        Self { bytes, sha256 }
    }

    /// Its SHA-256, hexadecimal: its name in the store of every host that was connected to.
    #[must_use]
    pub fn sha256(&self) -> &str {
        &self.sha256
    }
}

/// Cuts off what is not loaded to run an ELF file of 64 bits and little endian: its sections, which stand at the end. The
/// kernel and the loader know segments only. Any other file stays as it is.
fn strip(bytes: &mut Vec<u8>) {
    if let Some(end) = end_of_segments(bytes) {
        bytes.truncate(end);
        // Neither a table of sections, nor entries in it, nor their names.
        bytes[0x28..0x30].fill(0);
        bytes[0x3a..0x40].fill(0);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn what_is_left_of_a_program_runs() {
        let own = fs::metadata("/proc/self/exe").unwrap().len();
        let executable = Executable::own().unwrap();
        assert!((executable.bytes.len() as u64) < own, "nothing was cut off");
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("program");
        fs::write(&path, &executable.bytes).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        let output = Command::new(&path).arg("--list").output().unwrap();
        let listed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            listed.contains("what_is_left_of_a_program_runs"),
            "{output:?}"
        );
    }

    #[test]
    fn what_is_no_program_stays_as_it_is() {
        for text in [&b"#!/bin/sh\n"[..], b"", b"\x7fELF\x02\x01", &[0x7f; 100]] {
            let mut bytes = text.to_vec();
            strip(&mut bytes);
            assert_eq!(bytes, text);
        }
        // A table that leads out of the file.
        let mut bytes = b"\x7fELF\x02\x01".to_vec();
        bytes.resize(0x40, 0xff);
        let before = bytes.clone();
        strip(&mut bytes);
        assert_eq!(bytes, before);
    }
}
