//! The host's file tree: absolute paths that are checked, and files that are there whole or not at all.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use nix::unistd::{Gid, Uid};

/// The tree that an agent works in: `/`, or a folder in tests.
#[derive(Clone, Debug)]
pub struct Tree(PathBuf);

/// What a file is to be like.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nature {
    pub(crate) mode: u32,
    /// User and group. `None`: whoever runs this, which is root.
    pub(crate) owner: Option<(Uid, Gid)>,
}

impl Tree {
    /// The tree below `root`.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self(root.into())
    }

    /// Where this path is.
    ///
    /// # Errors
    /// Unless it is absolute and goes straight to its end, without `..` or `.`, and is not `/`.
    pub(crate) fn at(&self, path: &str) -> Result<PathBuf> {
        // Text is judged, not what `Path` makes of it: a receipt compares paths as text.
        let parts = path.strip_prefix('/').unwrap_or_default();
        let plain = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
        if !parts.split('/').all(plain) {
            bail!("`{path}` is not a normalized absolute path");
        }
        Ok(self.0.join(parts))
    }

    /// The folders above this path that are missing, outermost first.
    pub(crate) fn missing_above(&self, path: &str) -> Result<Vec<String>> {
        self.at(path)?;
        let mut missing = Vec::new();
        for folder in Path::new(path).ancestors().skip(1) {
            let Some(folder) = folder.to_str().filter(|it| *it != "/") else {
                break;
            };
            if self.at(folder)?.exists() {
                break;
            }
            missing.push(folder.to_owned());
        }
        missing.reverse();
        Ok(missing)
    }

    /// Makes the folders above this path, with mode 0755 whatever the umask is.
    pub(crate) fn make_above(&self, path: &str) -> Result<()> {
        for folder in self.missing_above(path)? {
            let place = self.at(&folder)?;
            fs::create_dir(&place).with_context(|| format!("create {folder}"))?;
            fs::set_permissions(&place, Permissions::from_mode(0o755))?;
        }
        Ok(())
    }

    /// Puts a file with this content there, in place of whatever file or link was there. Nobody else can read a byte of
    /// it before it has its owner and permissions.
    pub(crate) fn write(&self, path: &str, content: &[u8], nature: Nature) -> Result<()> {
        let place = self.at(path)?;
        self.make_above(path)?;
        let aside = aside(&place);
        let written = write_aside(&aside, content, nature).and_then(|()| replace(&aside, &place));
        if written.is_err() {
            let _ = fs::remove_file(&aside);
        }
        written.with_context(|| format!("write {path}"))
    }

    /// Puts a link there, in place of whatever file or link was there.
    pub(crate) fn link(&self, path: &str, target: &str) -> Result<()> {
        let place = self.at(path)?;
        self.make_above(path)?;
        let aside = aside(&place);
        remove_file(&aside)?;
        symlink(target, &aside)
            .and_then(|()| replace(&aside, &place))
            .with_context(|| format!("link {path}"))
    }
}

/// The name under which a file is prepared. Always the same one, so that what a lost agent left behind is found.
pub(crate) fn aside(place: &Path) -> PathBuf {
    beside(place, ".", ".gatehouse")
}

/// The name that a file of somebody else has while ours is in its place.
pub(crate) fn saved(place: &Path) -> PathBuf {
    beside(place, "", ".before-gatehouse")
}

fn beside(place: &Path, before: &str, after: &str) -> PathBuf {
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    place.with_file_name(format!("{before}{name}{after}"))
}

/// Removes a file or link that may be missing.
pub(crate) fn remove_file(place: &Path) -> io::Result<()> {
    match fs::remove_file(place) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn write_aside(aside: &Path, content: &[u8], nature: Nature) -> io::Result<()> {
    remove_file(aside)?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(aside)?;
    file.write_all(content)?;
    if let Some((user, group)) = nature.owner {
        chown(aside, Some(user.as_raw()), Some(group.as_raw()))?;
    }
    // After the owner: a change of owner takes some bits away.
    file.set_permissions(Permissions::from_mode(nature.mode))?;
    file.sync_all()
}

/// Renames, and returns when the disk knows.
pub(crate) fn replace(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_folder_of(to)
}

pub(crate) fn sync_folder_of(place: &Path) -> io::Result<()> {
    place
        .parent()
        .map_or(Ok(()), |it| File::open(it)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    const PRIVATE: Nature = Nature {
        mode: 0o600,
        owner: None,
    };

    #[test]
    fn only_plain_absolute_paths_are_taken() {
        let tree = Tree::new("/elsewhere");
        assert_eq!(tree.at("/etc/a").unwrap(), Path::new("/elsewhere/etc/a"));
        for path in [
            "",
            "/",
            "etc/a",
            "/etc/../a",
            "/etc/./a",
            "//etc",
            "/etc//a",
            "/etc/a/",
            "/..",
            "/a\0b",
        ] {
            assert!(tree.at(path).is_err(), "{path:?}");
        }
    }

    #[test]
    fn a_file_is_replaced_whole_and_leaves_nothing_beside() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        assert_eq!(tree.missing_above("/a/b/c").unwrap(), ["/a", "/a/b"]);
        // What a lost agent left, readable by all.
        fs::create_dir_all(folder.path().join("a/b")).unwrap();
        fs::write(folder.path().join("a/b/.c.gatehouse"), "torn").unwrap();
        tree.write("/a/b/c", b"one", PRIVATE).unwrap();
        let first = fs::metadata(folder.path().join("a/b/c")).unwrap();
        assert_eq!(first.mode() & 0o7777, 0o600);
        let open = Nature {
            mode: 0o644,
            owner: None,
        };
        tree.write("/a/b/c", b"two", open).unwrap();
        let second = fs::metadata(folder.path().join("a/b/c")).unwrap();
        assert_eq!(second.mode() & 0o7777, 0o644);
        assert_ne!(first.ino(), second.ino(), "written in place");
        tree.link("/a/b/c", "/target").unwrap();
        assert_eq!(
            fs::read_link(folder.path().join("a/b/c")).unwrap(),
            Path::new("/target")
        );
        assert_eq!(fs::read_dir(folder.path().join("a/b")).unwrap().count(), 1);
    }

    #[test]
    fn what_cannot_be_put_in_place_leaves_nothing_beside() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        fs::create_dir_all(folder.path().join("a/full")).unwrap();
        assert!(tree.write("/a", b"", PRIVATE).is_err(), "a folder is there");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
