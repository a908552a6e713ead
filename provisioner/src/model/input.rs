//! Reads the operator's text files.

use std::path::Path;

use anyhow::Result;
use config::ConfigErrors;

/// Makes something of a text file, however it was saved.
///
/// # Errors
/// It cannot be read, is too long or no text, or the parser refuses it.
pub(crate) fn read_as<T>(
    file: &Path,
    parse: impl FnOnce(&str, &Path) -> Result<T, ConfigErrors>,
) -> Result<T> {
    daemon::files::parse(file, parse)
        .map_err(|errors| anyhow::anyhow!("{}", errors.report().trim_end()))
}
