//! Authorities, keys and certificates of a cluster.
//!
//! What masters share is made once ([`Keyring::make`]) and read back from a master afterwards ([`Keyring::read`]); it is
//! kept nowhere else. Everybody's own certificate is issued with a key of its own, and [`due`] says when it is time for
//! the next one.

mod due;
mod encryption;
mod keyring;
pub(crate) mod mesh;
pub(crate) mod rotation;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Context as _, Result};
use certificates::pem;
pub(crate) use due::{DAY, LIFETIME, RENEWED_BEFORE, due};
pub(crate) use keyring::{Keyring, KeyringError};

/// The certificates of a PEM file, encoded again so that a private key in the same file goes nowhere.
///
/// # Errors
/// If the file cannot be read or holds no CA.
pub(crate) fn read_ca(path: &Path) -> Result<String> {
    let name = || format!("read {}", path.display());
    let text = pem::read_chain(path).with_context(name)?;
    Ok(pem::authorities(&text).with_context(name)?.to_pem())
}
