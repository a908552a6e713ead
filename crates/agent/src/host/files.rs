//! Putting files in place and taking them away. A file that somebody else has made is never lost: it gets another name
//! while ours is in its place.

use std::fs::{self, Metadata};
use std::io::{ErrorKind, Read, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::receipt::{Made, Receipt};
use super::tree::{self, Nature, Tree};
use super::{store, users};
use crate::layout;
use crate::protocol::limits::PIECE_BYTES;
use crate::protocol::{NewFile, Source};

/// The longest file that is read.
const MOST_TEXT: u64 = 16 << 20;

/// Puts files in place that are not there yet as they should be. Says which it has touched.
pub(crate) fn write(tree: &Tree, files: &[NewFile]) -> Result<Vec<String>> {
    let mut receipt = Receipt::read(tree)?;
    let before = receipt.clone();
    let mut due = Vec::new();
    for file in files {
        let nature = Nature {
            mode: file.mode & 0o7777,
            owner: file.owner.as_deref().map(users::owner).transpose()?,
        };
        let found = look(tree, &file.path)?;
        if let Source::Item(sha256) = &file.source
            && !store::has(tree, sha256)?
        {
            bail!("{}: the store has no item {sha256}", file.path);
        }
        if found.is_some_and(|it| is_as_wanted(tree, file, nature, &it)) {
            continue;
        }
        if receipt.file(&file.path).is_none() {
            receipt.note_above(tree, &file.path)?;
            receipt.note(Made::File {
                path: file.path.clone(),
                saved: tree.at(&file.path)?.symlink_metadata().is_ok(),
            });
        }
        if let Some(item) = store::linked(tree, &file.path) {
            receipt.previous.insert(file.path.clone(), item);
        }
        due.push((file, nature));
    }
    if receipt != before {
        receipt.store(tree)?;
    }
    for (file, nature) in &due {
        if receipt.file(&file.path) == Some(true) {
            save(&tree.at(&file.path)?).with_context(|| format!("back up {}", file.path))?;
        }
        match &file.source {
            Source::Text(text) => tree.write(&file.path, text.as_bytes(), *nature)?,
            Source::Item(sha256) => tree.link(&file.path, &layout::item(sha256))?,
        }
    }
    Ok(due.into_iter().map(|(file, _)| file.path.clone()).collect())
}

/// Removes files that were made here, and folders that were made for them and are empty now.
pub(crate) fn remove(tree: &Tree, paths: &[String]) -> Result<Vec<String>> {
    let mut receipt = Receipt::read(tree)?;
    let mut removed = Vec::new();
    for path in paths {
        if let Some(saved) = receipt.file(path) {
            removed.extend(undo(tree, path, saved)?.then(|| path.clone()));
        } else if look(tree, path)?.is_some() {
            bail!("{path} was not created by the provisioner, so it is not removed");
        }
    }
    for made in receipt.made.iter().rev() {
        // Only above what was removed: other empty folders are in use, or are yet to be made by a component. Their notes
        // stay, for the same reason.
        if let Made::Folder(folder) = made
            && paths.iter().any(|it| Path::new(it).starts_with(folder))
        {
            remove_folder(tree, folder);
        }
    }
    let is_gone = |made: &Made| matches!(made, Made::File { path, .. } if paths.contains(path));
    receipt.made.retain(|it| !is_gone(it));
    receipt.store(tree)?;
    Ok(removed)
}

/// Removes a file of ours; what was there before comes back. Says whether anything had to be done.
pub(crate) fn undo(tree: &Tree, path: &str, saved: bool) -> Result<bool> {
    let place = tree.at(path)?;
    tree::remove_file(&tree::aside(&place))?;
    let former = tree::saved(&place);
    if saved {
        // Without it, ours never came into its place.
        let is_there = former.symlink_metadata().is_ok();
        if is_there {
            tree::replace(&former, &place).with_context(|| format!("restore {path}"))?;
        }
        return Ok(is_there);
    }
    let was_there = place.symlink_metadata().is_ok();
    tree::remove_file(&place).with_context(|| format!("remove {path}"))?;
    Ok(was_there)
}

/// Removes a folder if it is empty. Says whether it is gone.
pub(crate) fn remove_folder(tree: &Tree, path: &str) -> bool {
    let Ok(place) = tree.at(path) else {
        return true;
    };
    fs::remove_dir(place).map_or_else(|it| it.kind() == ErrorKind::NotFound, |()| true)
}

/// What a text file holds.
pub(crate) fn read(tree: &Tree, path: &str) -> Result<String> {
    let mut text = String::new();
    let file = fs::File::open(tree.at(path)?).with_context(|| format!("read {path}"))?;
    let read = file.take(MOST_TEXT + 1).read_to_string(&mut text);
    if read.with_context(|| format!("read {path}"))? as u64 > MOST_TEXT {
        bail!("{path} is longer than {MOST_TEXT} bytes");
    }
    Ok(text)
}

/// A piece of a file, in base64.
pub(crate) fn piece(tree: &Tree, path: &str, offset: u64) -> Result<String> {
    let mut bytes = Vec::new();
    let mut read = || {
        let mut file = fs::File::open(tree.at(path)?)?;
        file.seek(SeekFrom::Start(offset))?;
        file.take(PIECE_BYTES).read_to_end(&mut bytes)?;
        anyhow::Ok(())
    };
    read().with_context(|| format!("read {path}"))?;
    Ok(STANDARD.encode(bytes))
}

fn look(tree: &Tree, path: &str) -> Result<Option<Metadata>> {
    match tree.at(path)?.symlink_metadata() {
        Ok(found) if found.is_dir() => bail!("{path} is a directory"),
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("inspect {path}")),
    }
}

fn is_as_wanted(tree: &Tree, file: &NewFile, nature: Nature, found: &Metadata) -> bool {
    let Ok(place) = tree.at(&file.path) else {
        return false;
    };
    match &file.source {
        Source::Text(text) => {
            let owner = nature
                .owner
                .map(|(user, group)| (user.as_raw(), group.as_raw()));
            found.is_file()
                && found.mode() & 0o7777 == nature.mode
                && owner.is_none_or(|it| it == (found.uid(), found.gid()))
                && found.len() == text.len() as u64
                && fs::read(place).is_ok_and(|it| it == text.as_bytes())
        }
        Source::Item(sha256) => {
            fs::read_link(place).is_ok_and(|it| it == Path::new(&layout::item(sha256)))
        }
    }
}

/// Gives somebody's file a second name, unless it has that already.
fn save(place: &Path) -> Result<()> {
    let former = tree::saved(place);
    match fs::hard_link(place, &former) {
        // Made by an earlier attempt; ours may be in place by now.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn text(path: &str, text: &str, mode: u32) -> NewFile {
        NewFile {
            path: path.to_owned(),
            mode,
            owner: None,
            source: Source::Text(text.to_owned()),
        }
    }

    fn tree() -> (tempfile::TempDir, Tree) {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        (folder, tree)
    }

    fn held(tree: &Tree, path: &str) -> String {
        fs::read_to_string(tree.at(path).unwrap()).unwrap()
    }

    #[test]
    fn what_is_as_it_should_be_is_not_touched() {
        let (_folder, tree) = tree();
        let files = [text("/etc/a/b", "one", 0o600), text("/etc/c", "", 0o644)];
        assert_eq!(write(&tree, &files).unwrap(), ["/etc/a/b", "/etc/c"]);
        let inode = |path: &str| tree.at(path).unwrap().metadata().unwrap().ino();
        let receipt = Receipt::read(&tree).unwrap();
        let before = [inode("/etc/a/b"), inode(&super::super::receipt::path())];
        assert!(write(&tree, &files).unwrap().is_empty());
        let after = [inode("/etc/a/b"), inode(&super::super::receipt::path())];
        assert_eq!(before, after);
        // Permissions are part of how it should be.
        let stricter = [text("/etc/c", "", 0o400)];
        assert_eq!(write(&tree, &stricter).unwrap(), ["/etc/c"]);
        assert_eq!(Receipt::read(&tree).unwrap(), receipt);
        let folders = receipt
            .made
            .iter()
            .filter(|it| matches!(it, Made::Folder(_)));
        assert_eq!(folders.count(), 2, "{receipt:?}");
    }

    #[test]
    fn somebodys_file_comes_back() {
        let (_folder, tree) = tree();
        fs::create_dir(tree.at("/etc").unwrap()).unwrap();
        let place = tree.at("/etc/a").unwrap();
        fs::write(&place, "theirs").unwrap();
        fs::set_permissions(&place, Permissions::from_mode(0o640)).unwrap();
        for version in ["ours", "newer"] {
            write(&tree, &[text("/etc/a", version, 0o600)]).unwrap();
            assert_eq!(held(&tree, "/etc/a"), version);
            assert_eq!(held(&tree, "/etc/a.before-gatehouse"), "theirs");
        }
        assert_eq!(remove(&tree, &["/etc/a".to_owned()]).unwrap(), ["/etc/a"]);
        assert_eq!(held(&tree, "/etc/a"), "theirs");
        assert_eq!(place.metadata().unwrap().mode() & 0o777, 0o640);
        assert!(!tree.at("/etc/a.before-gatehouse").unwrap().exists());
    }

    #[test]
    fn what_was_broken_off_loses_nobodys_file() {
        let (_folder, tree) = tree();
        fs::create_dir(tree.at("/etc").unwrap()).unwrap();
        fs::write(tree.at("/etc/a").unwrap(), "theirs").unwrap();
        // Killed right after the receipt was written.
        let noted = Made::File {
            path: "/etc/a".into(),
            saved: true,
        };
        let receipt = Receipt {
            made: vec![noted],
            ..Receipt::default()
        };
        receipt.store(&tree).unwrap();
        assert!(!undo(&tree, "/etc/a", true).unwrap());
        assert_eq!(held(&tree, "/etc/a"), "theirs");
        // Killed once it had its second name, and taken up again.
        save(&tree.at("/etc/a").unwrap()).unwrap();
        write(&tree, &[text("/etc/a", "ours", 0o600)]).unwrap();
        assert!(undo(&tree, "/etc/a", true).unwrap());
        assert_eq!(held(&tree, "/etc/a"), "theirs");
    }

    #[test]
    fn only_what_was_made_here_is_removed() {
        let (_folder, tree) = tree();
        fs::create_dir(tree.at("/etc").unwrap()).unwrap();
        fs::write(tree.at("/etc/theirs").unwrap(), "").unwrap();
        let both = ["/etc/theirs".to_owned()];
        assert!(remove(&tree, &both).is_err());
        write(
            &tree,
            &[text("/etc/x/y/a", "", 0o600), text("/etc/x/b", "", 0o600)],
        )
        .unwrap();
        let gone = ["/etc/x/y/a".to_owned(), "/etc/never".to_owned()];
        assert_eq!(remove(&tree, &gone).unwrap(), ["/etc/x/y/a"]);
        assert!(
            !tree.at("/etc/x/y").unwrap().exists(),
            "it is empty and ours"
        );
        assert!(tree.at("/etc/x/b").unwrap().exists() && tree.at("/etc/theirs").unwrap().exists());
        remove(&tree, &["/etc/x/b".to_owned()]).unwrap();
        assert!(!tree.at("/etc/x").unwrap().exists() && tree.at("/etc").unwrap().exists());
    }

    #[test]
    fn folders_that_components_use_or_will_make_stay_noted() {
        let (_folder, tree) = tree();
        let mut receipt = Receipt::default();
        for folder in ["/run", "/run/used", "/run/later"] {
            receipt.note(Made::Folder(folder.into()));
        }
        receipt.store(&tree).unwrap();
        fs::create_dir_all(tree.at("/run/used").unwrap()).unwrap();
        write(&tree, &[text("/etc/a", "", 0o600)]).unwrap();
        remove(&tree, &["/etc/a".to_owned()]).unwrap();
        assert!(tree.at("/run/used").unwrap().exists() && !tree.at("/etc").unwrap().exists());
        let after = Receipt::read(&tree).unwrap();
        assert!(
            receipt.made.iter().all(|it| after.made.contains(it)),
            "{after:?}"
        );
    }

    #[test]
    fn a_link_leads_to_an_item_that_is_there() {
        let (_folder, tree) = tree();
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let link = NewFile {
            path: "/opt/gatehouse/bin/abc".into(),
            mode: 0,
            owner: None,
            source: Source::Item(sha256.into()),
        };
        assert!(write(&tree, std::slice::from_ref(&link)).is_err());
        let mut chunks = vec![b"c".to_vec(), b"ab".to_vec()];
        store::put(&tree, sha256, None, true, || chunks.pop()).unwrap();
        assert!(store::lacks(&tree, vec![sha256.into()]).unwrap().is_empty());
        assert_eq!(
            write(&tree, std::slice::from_ref(&link)).unwrap(),
            [&*link.path]
        );
        assert!(
            write(&tree, std::slice::from_ref(&link))
                .unwrap()
                .is_empty()
        );
        let target = fs::read_link(tree.at(&link.path).unwrap()).unwrap();
        assert_eq!(target, Path::new(&layout::item(sha256)));
        // Damaged, or another thing altogether.
        fs::write(tree.at(&layout::item(sha256)).unwrap(), "abd").unwrap();
        assert_eq!(store::lacks(&tree, vec![sha256.into()]).unwrap(), [sha256]);
        let mut chunks = vec![b"abd".to_vec()];
        assert!(store::put(&tree, sha256, None, true, || chunks.pop()).is_err());
        assert!(store::put(&tree, "../../etc/passwd", None, true, || None).is_err());
        let items = fs::read_dir(tree.at(crate::layout::STORE).unwrap()).unwrap();
        assert_eq!(items.count(), 1, "something was left behind");
    }
}
