//! The host's store: items of bundles by their SHA-256, verified before they are there.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};

use anyhow::{Context, Result, bail};

use super::receipt::{Found, Made, Receipt};
use super::tree::{self, Tree};
use crate::component::Trace;
use crate::layout;
use crate::layout::unfinished;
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

/// Takes an item in if it has this BLAKE3 or, without one, its SHA-256. `chunk` gives its bytes piece by piece, `None` after the last.
pub(crate) fn put(
    tree: &Tree,
    sha256: &str,
    blake3: Option<&str>,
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
        let (mut sum, mut quick) = (Sum::default(), blake3::Hasher::new());
        while let Some(bytes) = chunk() {
            if blake3.is_some() {
                quick.update(&bytes);
            } else {
                sum.add(&bytes);
            }
            file.write_all(&bytes)?;
        }
        let (kind, wanted, found) = match blake3 {
            Some(wanted) => ("BLAKE3", wanted, quick.finalize().to_string()),
            None => ("SHA-256", sha256, sum.finish()),
        };
        if found != wanted {
            bail!("the upload has the {kind} {found}, not {wanted}");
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

/// The item that a link leads to.
pub(crate) fn linked(tree: &Tree, path: &str) -> Option<String> {
    let target = fs::read_link(tree.at(path).ok()?).ok()?;
    sum(target.to_str()?).map(str::to_owned)
}

/// Removes what is neither `wanted`, nor in use, nor needed to roll back one version. Says what.
pub(crate) fn prune(tree: &Tree, wanted: &BTreeSet<String>) -> Result<Vec<String>> {
    let receipt = Receipt::read(tree)?;
    // After a failed change the last version that worked may be further back.
    let is_unfinished = receipt.files().any(|it| it.starts_with(&unfinished("")));
    let mut kept = wanted.clone();
    for path in receipt.files() {
        let Some(item) = linked(tree, path) else {
            continue;
        };
        // An item that is not wanted is about to become the previous version itself.
        if wanted.contains(&item) {
            kept.extend(receipt.previous.get(path).cloned());
        }
        kept.insert(item);
    }
    let own = std::env::current_exe().unwrap_or_default();
    let mut removed = Vec::new();
    let entries = fs::read_dir(tree.at(layout::STORE)?).into_iter().flatten();
    for entry in entries.flatten().filter(|_| !is_unfinished) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_own = own.file_name() == Some(name.as_ref());
        if layout::is_item(&layout::item(&name)) && !kept.contains(&name) && !is_own {
            tree::remove_file(&entry.path()).with_context(|| format!("remove item {name}"))?;
            removed.push(name);
        }
    }
    Ok(removed)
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
            found: Found::default(),
        });
        receipt.store(tree)?;
    }
    Ok(())
}

fn place(tree: &Tree, sha256: &str) -> Result<std::path::PathBuf> {
    let is_digit = |it: u8| matches!(it, b'0'..=b'9' | b'a'..=b'f');
    if sha256.len() != 64 || !sha256.bytes().all(is_digit) {
        bail!("`{sha256}` is not a SHA-256 digest");
    }
    tree.at(&layout::item(sha256))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_another_blake3_than_announced_is_not_taken_in() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        let (sha256, blake3) = (sha256::of("abc"), blake3::hash(b"abc").to_string());
        let send = |pieces: &[&str]| {
            let mut pieces = pieces.iter().map(|it| it.as_bytes().to_vec());
            put(&tree, &sha256, Some(&blake3), false, || pieces.next())
        };
        for wrong in [&["ab", "d"][..], &["ab"], &[]] {
            let refused = format!("{:#}", send(wrong).unwrap_err());
            assert!(refused.ends_with(&format!("not {blake3}")), "{refused}");
            assert!(!has(&tree, &sha256).unwrap());
        }
        send(&["ab", "c"]).unwrap();
        assert!(lacks(&tree, vec![sha256]).unwrap().is_empty());
    }

    #[test]
    fn the_version_in_use_and_the_previous_one_survive_pruning() {
        use super::super::files;
        use crate::protocol::{NewFile, Source};

        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        let write = |path: String, source| {
            let (mode, owner) = (0o644, None);
            files::write(
                &tree,
                &[NewFile {
                    path,
                    mode,
                    owner,
                    source,
                }],
            )
            .unwrap();
        };
        // As `apply` does it, with a bundle of these versions.
        let apply = |etcd: &str, kubelet: &str| {
            prune(&tree, &[etcd, kubelet].map(sha256::of).into()).unwrap();
            for (name, version) in [("etcd", etcd), ("kubelet", kubelet)] {
                let (item, mut bytes) = (sha256::of(version), Some(version.into()));
                put(&tree, &item, None, true, || bytes.take()).unwrap();
                write(layout::program(name), Source::Item(item));
            }
            let all = ["e1", "e2", "k1", "k2", "k3", "k4"].into_iter();
            let kept = all.filter(|it| has(&tree, &sha256::of(it)).unwrap());
            kept.collect::<Vec<_>>().join(" ")
        };
        apply("e1", "k1");
        assert_eq!(apply("e2", "k2"), "e1 e2 k1 k2");
        assert_eq!(apply("e2", "k3"), "e1 e2 k2 k3");
        write(unfinished("kubelet"), Source::Text(String::new()));
        assert_eq!(apply("e2", "k4"), "e1 e2 k2 k3 k4");
    }
}
