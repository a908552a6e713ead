//! What the drills have measured, for `./x test drills` to make a page of.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

/// Writes a file into the directory that `GATEHOUSE_RESULTS` names. Without that variable, nothing is written.
///
/// # Errors
/// If the directory cannot be written to.
pub fn write(name: &str, content: &str) -> Result<()> {
    let Some(directory) = std::env::var_os("GATEHOUSE_RESULTS") else {
        return Ok(());
    };
    let file = Path::new(&directory).join(name);
    fs::write(&file, content).with_context(|| format!("cannot write {}", file.display()))
}
