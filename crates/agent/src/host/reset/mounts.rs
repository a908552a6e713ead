//! What is mounted below a folder.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use nix::mount::{MntFlags, umount2};

/// Unmounts everything below a folder, and the folder itself if `whole`. Afterwards nothing is mounted there: whoever
/// empties the folder then empties nothing else.
pub(super) fn unmount_below(folder: &Path, whole: bool) -> Result<()> {
    // Several may lie upon each other at one place, and each may uncover others.
    for _ in 0..100 {
        let below = below(folder, whole)?;
        if below.is_empty() {
            return Ok(());
        }
        for place in below.iter().rev() {
            // Detached if it is busy: a network file system whose server is gone always is.
            let unmounted = umount2(place, MntFlags::UMOUNT_NOFOLLOW)
                .or_else(|_| umount2(place, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW));
            unmounted.with_context(|| format!("unmount {}", place.display()))?;
        }
    }
    bail!(
        "{}: still mounted after repeated unmounts",
        folder.display()
    )
}

/// Places at which something is mounted, in the order of mounting.
fn below(folder: &Path, whole: bool) -> Result<Vec<PathBuf>> {
    // Of a folder that is reached by a link, the kernel knows the real name.
    let Ok(folder) = folder.canonicalize() else {
        return Ok(Vec::new());
    };
    let table = fs::read("/proc/self/mountinfo").context("read the mount table")?;
    let places = table.split(|it| *it == b'\n').filter_map(place);
    let is_below = |it: &PathBuf| it.starts_with(&folder) && (whole || *it != folder);
    Ok(places.filter(is_below).collect())
}

/// The fifth field of a line.
fn place(line: &[u8]) -> Option<PathBuf> {
    let field = line.split(|it| *it == b' ').nth(4)?;
    Some(OsString::from_vec(unescape(field)).into())
}

/// Blanks and the like are written as `\040`.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, after)) = rest.split_first() {
        let code = after.get(..3).filter(|_| first == b'\\');
        let code = code.and_then(|it| u8::from_str_radix(std::str::from_utf8(it).ok()?, 8).ok());
        match code {
            Some(code) => {
                bytes.push(code);
                rest = &after[3..];
            }
            None => {
                bytes.push(first);
                rest = after;
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_read_with_its_blanks() {
        let line = br"36 35 98:0 /mnt1 /var/lib/kubelet/a\040b\134c rw,noatime master:1 - ext3 /dev/root rw";
        assert_eq!(place(line), Some(PathBuf::from(r"/var/lib/kubelet/a b\c")));
        assert_eq!(place(b""), None);
    }

    #[test]
    fn mounts_of_this_machine_are_found_by_their_folder() {
        let all = below(Path::new("/proc"), true).unwrap();
        assert!(all.contains(&PathBuf::from("/proc")), "{all:?}");
        assert!(
            !below(Path::new("/proc"), false)
                .unwrap()
                .contains(&PathBuf::from("/proc"))
        );
        assert!(below(Path::new("/pro"), true).unwrap().is_empty());
    }
}
