//! Reads PEM files with a limit on their size. This is the only part of the crate that needs Linux.

use std::path::Path;

use daemon::files::{ReadProblem, read_with_mode};

use super::{MAX_FILE, PemProblem};

/// What a file of certificates holds.
///
/// # Errors
/// The file cannot be read, is longer than [`MAX_FILE`], or is no regular file.
pub fn read_chain(path: &Path) -> Result<Vec<u8>, PemProblem> {
    read_up_to(path, MAX_FILE)
}

/// Like [`read_chain`], for what may be longer or shorter than a chain.
///
/// # Errors
/// As [`read_chain`].
pub fn read_up_to(path: &Path, most: u64) -> Result<Vec<u8>, PemProblem> {
    read(path, most).map(|(bytes, _)| bytes)
}

/// Like [`read_chain`], but refuses a key that every user of the machine can read.
///
/// # Errors
/// As [`read_chain`], or if every user can read it.
pub fn read_key(path: &Path) -> Result<Vec<u8>, PemProblem> {
    let (bytes, mode) = read(path, MAX_FILE)?;
    if mode & 0o007 != 0 {
        return Err(PemProblem::KeyOpenToOthers { mode });
    }
    Ok(bytes)
}

fn read(path: &Path, most: u64) -> Result<(Vec<u8>, u32), PemProblem> {
    read_with_mode(path, most).map_err(|problem| match problem {
        ReadProblem::Unreadable(error) => PemProblem::Unreadable(error),
        ReadProblem::TooLong(most) => PemProblem::TooLong { most },
        _ => PemProblem::NotAFile,
    })
}
