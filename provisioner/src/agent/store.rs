//! The host's store: items of bundles by their SHA-256, verified before they are there.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};

use anyhow::{Context, Result, bail};

use super::receipt::{Made, Receipt};
use super::tree::{self, Tree};
use crate::component::Trace;
use crate::layout;
use crate::sha256::{self, Sum};

/// What the name of an item says of its content. It was held against it when the item came, and a cluster's items are
/// most of a gigabyte: too much to read at every look.
pub(crate) fn sum(path: &str) -> Option<&str> {
    path.strip_prefix(layout::STORE)?.strip_prefix('/')
}

/// Whether there is an item of this name.
pub(crate) fn has(tree: &Tree, sha256: &str) -> Result<bool> {
    Ok(place(tree, sha256)?.is_file())
}

/// Those items that are missing, or are not what their names say.
pub(crate) fn lacks(tree: &Tree, wanted: Vec<String>) -> Result<Vec<String>> {
    let mut lacks = Vec::new();
    for sha256 in wanted {
        let found = File::open(place(tree, &sha256)?).and_then(sha256::of_all);
        if !found.is_ok_and(|it| it == sha256) {
            lacks.push(sha256);
        }
    }
    Ok(lacks)
}

/// Takes an item in. `chunk` gives its bytes piece by piece, `None` after the last.
pub(crate) fn put(
    tree: &Tree,
    sha256: &str,
    program: bool,
    mut chunk: impl FnMut() -> Option<Vec<u8>>,
) -> Result<()> {
    let place = place(tree, sha256)?;
    note(tree)?;
    tree.make_above(&layout::item(sha256))?;
    let aside = tree::aside(&place);
    let mut take = || -> Result<()> {
        tree::remove_file(&aside)?;
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&aside)?;
        let mut sum = Sum::default();
        while let Some(bytes) = chunk() {
            sum.add(&bytes);
            file.write_all(&bytes)?;
        }
        let found = sum.finish();
        if found != sha256 {
            bail!("what arrived has the SHA-256 {found}");
        }
        let mode = if program { 0o755 } else { 0o644 };
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()?;
        tree::replace(&aside, &place)?;
        Ok(())
    };
    let taken = take();
    if taken.is_err() {
        let _ = fs::remove_file(&aside);
    }
    taken.with_context(|| format!("item {sha256}"))
}

/// The store is removed as a whole, so it needs one note only.
fn note(tree: &Tree) -> Result<()> {
    let mut receipt = Receipt::read(tree)?;
    let trace = Trace::Folder(layout::STORE.to_owned());
    if receipt.trace(&trace).is_none() {
        receipt.note_above(tree, layout::STORE)?;
        receipt.note(Made::Trace {
            trace,
            stays: false,
        });
        receipt.store(tree)?;
    }
    Ok(())
}

fn place(tree: &Tree, sha256: &str) -> Result<std::path::PathBuf> {
    let is_digit = |it: u8| matches!(it, b'0'..=b'9' | b'a'..=b'f');
    if sha256.len() != 64 || !sha256.bytes().all(is_digit) {
        bail!("`{sha256}` is no SHA-256");
    }
    tree.at(&layout::item(sha256))
}
