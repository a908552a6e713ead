//! Writes files in the state directory. They hold keys, so only the router's user can read them.

use std::fs::DirBuilder;
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use daemon::files::Replacement;

/// Creates a directory and its missing parents with mode 0700.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
}

/// Replaces a file atomically, with mode 0600, and creates its directory if that is missing.
pub(crate) fn write_private(file: &Path, content: &[u8]) -> io::Result<()> {
    if let Some(directory) = file.parent() {
        create_directory(directory)?;
    }
    let mut replacement = Replacement::begin(file, 0o600)?;
    replacement.write_all(content)?;
    replacement.finish()
}
