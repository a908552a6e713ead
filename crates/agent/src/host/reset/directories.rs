//! Data directories: emptied wherever they are, and removed unless the operator made them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

use super::super::traces::{self, LOST_AND_FOUND};
use super::super::tree::{self, Tree};
use super::{mounts, volumes};

/// Removes a directory with everything in it, or empties it if it `stays` or is a link. What is mounted below it is somebody's
/// data: it is unmounted, never emptied. `real` is where the path led when it was found empty.
pub(super) fn remove(
    tree: &Tree,
    path: &str,
    stays: bool,
    real: Option<&Path>,
) -> Result<Vec<String>> {
    let mut removed = Vec::new();
    for place in traces::matching(tree, path)? {
        match linked_directory(&place).filter(|_| !path.ends_with('*')) {
            Some(target) if is_dedicated(&place, &target, stays, real) => empty(path, &target)?,
            Some(target) => bail!(
                "{path} is now a link to {}, which may contain data that is not the cluster's: \
                 delete the cluster's data there, remove the link, and run this command again",
                target.display()
            ),
            // The operator's link to a disk that is not mounted.
            None if stays && place.is_symlink() => continue,
            None if stays && place.is_dir() => empty(path, &place)?,
            None => remove_entirely(path, &place)?,
        }
        removed.push(place.display().to_string());
    }
    Ok(removed)
}

fn linked_directory(place: &Path) -> Option<PathBuf> {
    let target = place.canonicalize().ok()?;
    (place.is_symlink() && target.is_dir()).then_some(target)
}

/// Whether the directory behind a link holds nothing but the cluster's data: it was empty before the component first ran, or
/// the data were moved later into a directory named after the link. Receipts without `real` had an empty directory there.
fn is_dedicated(link: &Path, target: &Path, stays: bool, real: Option<&Path>) -> bool {
    let name = |it: &Path| {
        it.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    let was_empty = real.map_or(stays, |it| it == target);
    !link.starts_with(target) && (was_empty || name(target).contains(&name(link)))
}

fn empty(path: &str, directory: &Path) -> Result<()> {
    mounts::unmount_below(directory, false)?;
    volumes::delete(path, directory)?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name() != LOST_AND_FOUND {
            delete(&entry.path())?;
        }
    }
    Ok(())
}

fn remove_entirely(path: &str, place: &Path) -> Result<()> {
    // Nothing is mounted on a link, and what it leads to is not ours.
    if !place.is_symlink() {
        mounts::unmount_below(place, true)?;
        volumes::delete(path, place)?;
    }
    delete(place)
}

/// Follows no link.
#[expect(
    clippy::disallowed_methods,
    reason = "the volumes in it have been deleted one by one"
)]
fn delete(place: &Path) -> Result<()> {
    let deleted = match place.symlink_metadata().is_ok_and(|it| it.is_dir()) {
        true => fs::remove_dir_all(place),
        false => tree::remove_file(place),
    };
    deleted.with_context(|| format!("remove {}", place.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::reset;
    use super::*;
    use crate::component::Trace;

    struct Host(tempfile::TempDir);

    impl Host {
        fn with(directories: &[&str]) -> Self {
            let host = Self(tempfile::tempdir().unwrap());
            for directory in ["var/lib"].iter().chain(directories) {
                fs::create_dir_all(host.at(directory)).unwrap();
            }
            host
        }

        fn at(&self, path: &str) -> PathBuf {
            self.0.path().join(path)
        }

        fn link(&self, target: &str) {
            symlink(self.at(target), self.at("var/lib/kubelet")).unwrap();
        }

        fn install(&self) {
            let trace = Trace::Folder("/var/lib/kubelet".into());
            traces::note(&Tree::new(self.0.path()), vec![trace]).unwrap();
        }

        /// Writes a pod's data, resets the host, and lists what is left in the directory.
        fn reset(&self) -> Result<Vec<String>, String> {
            let directory = self.at("var/lib/kubelet");
            fs::create_dir_all(directory.join("pods/a")).unwrap();
            reset(&Tree::new(self.0.path())).map_err(|it| it.error)?;
            let left = fs::read_dir(directory).unwrap().flatten();
            Ok(left
                .map(|it| it.file_name().into_string().unwrap())
                .collect())
        }
    }

    #[test]
    fn a_disk_of_its_own_is_used_and_keeps_lost_and_found() {
        let host = Host::with(&["var/lib/kubelet/lost+found"]);
        host.install();
        assert_eq!(host.reset().unwrap(), [LOST_AND_FOUND]);
    }

    #[test]
    fn data_behind_a_link_go_and_the_link_stays() {
        let host = Host::with(&["disk/lost+found"]);
        host.link("disk");
        host.install();
        assert_eq!(host.reset().unwrap(), [LOST_AND_FOUND]);

        let moved = Host::with(&["disk/kubelet"]);
        moved.install();
        moved.link("disk/kubelet");
        assert_eq!(moved.reset().unwrap(), [""; 0]);
    }

    #[test]
    fn a_later_link_to_a_shared_directory_is_not_followed() {
        let host = Host::with(&["srv/mine", "var/lib/kubelet"]);
        host.install();
        fs::remove_dir(host.at("var/lib/kubelet")).unwrap();
        host.link("srv");
        assert!(
            host.reset()
                .unwrap_err()
                .contains("may contain data that is not the cluster's")
        );
        assert!(host.at("srv/mine").exists());
    }
}
