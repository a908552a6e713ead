//! What components make by themselves: noted before they run, removed by a reset.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use config::net::IpRange;

use super::receipt::{Found, Made, Receipt};
use super::tree::Tree;
use super::{routes, rules};
use crate::component::Trace;

/// A new ext4 file system has it, so a disk that is mounted at a data directory counts as empty.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// Notes what components are going to leave behind.
///
/// # Errors
/// If a folder has something in it already: a reset would remove what somebody else has made.
pub(crate) fn note(tree: &Tree, traces: Vec<Trace>) -> Result<()> {
    let mut receipt = Receipt::read(tree)?;
    let before = receipt.clone();
    for trace in traces {
        if receipt.trace(&trace).is_some() {
            continue;
        }
        let (mut stays, mut found) = (false, Found::default());
        match &trace {
            Trace::Folder(path) => {
                if let Some(full) = foreign(tree, path)? {
                    bail!(
                        "{} already exists, and a reset would delete it: move it away, or \
                         uninstall the software that created it",
                        full.display()
                    );
                }
                let places = matching(tree, path)?;
                stays = !places.is_empty();
                found.directory = places.first().and_then(|it| it.canonicalize().ok());
                receipt.note_above(tree, path.trim_end_matches('*'))?;
            }
            Trace::Chains(_) => receipt.note_rules(&[]),
            Trace::Rules(network) => receipt.note_rules(std::slice::from_ref(network)),
            Trace::Routes(into) => {
                let into = IpRange::parse(into)?;
                found.routes = routes::list()?;
                found.routes.retain(|it| it.to.overlaps(&into));
            }
            Trace::Device(_) | Trace::Processes(_) | Trace::Undo(_) => {}
        }
        receipt.note(Made::Trace {
            trace,
            stays,
            found,
        });
    }
    if receipt != before {
        receipt.store(tree)?;
    }
    Ok(())
}

impl Receipt {
    /// Notes the rules that are there, once for each network.
    fn note_rules(&mut self, networks: &[String]) {
        let is_noted = self.made.iter().any(|it| matches!(it, Made::Rules(_)));
        if !is_noted || !networks.is_empty() {
            self.note(Made::Rules(rules::before(networks)));
        }
    }
}

/// What is at this path, or at all paths that begin like it if a star stands at its end.
pub(crate) fn matching(tree: &Tree, path: &str) -> Result<Vec<PathBuf>> {
    let Some(beginning) = path.strip_suffix('*') else {
        let place = tree.at(path)?;
        let is_there = place.symlink_metadata().is_ok();
        return Ok(is_there.then_some(place).into_iter().collect());
    };
    let beginning = tree.at(beginning)?;
    let name = beginning.file_name().unwrap_or_default().as_encoded_bytes();
    let folder = beginning.parent().unwrap_or(Path::new("/"));
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries
        .filter(|it| it.file_name().as_encoded_bytes().starts_with(name))
        .map(|it| it.path())
        .collect();
    found.sort_unstable();
    Ok(found)
}

/// Something at this path other than an empty directory, or a link to one.
pub(crate) fn foreign(tree: &Tree, path: &str) -> Result<Option<PathBuf>> {
    Ok(matching(tree, path)?.iter().find_map(|it| content(it)))
}

/// The first entry of a directory, or the place itself if it is no directory.
pub(crate) fn content(place: &Path) -> Option<PathBuf> {
    let Ok(entries) = fs::read_dir(place) else {
        return Some(place.to_owned());
    };
    let found = entries
        .flatten()
        .find(|it| it.file_name() != LOST_AND_FOUND);
    found.map(|it| it.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(path: &str) -> Trace {
        Trace::Folder(path.to_owned())
    }

    #[test]
    fn a_folder_with_somebodys_files_is_not_taken_over() {
        let root = tempfile::tempdir().unwrap();
        let tree = Tree::new(root.path());
        fs::create_dir_all(root.path().join("var/lib/etcd")).unwrap();
        fs::create_dir_all(root.path().join("var/lib/docker/images")).unwrap();
        note(&tree, vec![folder("/var/lib/etcd"), folder("/run/a/cni-*")]).unwrap();
        let receipt = Receipt::read(&tree).unwrap();
        assert_eq!(receipt.trace(&folder("/var/lib/etcd")), Some(true));
        assert_eq!(receipt.trace(&folder("/run/a/cni-*")), Some(false));
        assert!(receipt.made.contains(&Made::Folder("/run/a".into())));
        let refused = note(&tree, vec![folder("/var/lib/docker")]).unwrap_err();
        assert!(
            refused
                .to_string()
                .contains("var/lib/docker/images already exists")
        );
        // Noted is noted, whatever has come into it since.
        fs::write(root.path().join("var/lib/etcd/member"), "").unwrap();
        note(&tree, vec![folder("/var/lib/etcd")]).unwrap();
        assert_eq!(Receipt::read(&tree).unwrap(), receipt);
    }

    #[test]
    fn a_star_stands_for_the_rest_of_a_name() {
        let root = tempfile::tempdir().unwrap();
        let tree = Tree::new(root.path());
        for name in ["cni-1", "cni-2", "mine", "acni-"] {
            fs::create_dir_all(root.path().join("run/netns").join(name)).unwrap();
        }
        let found = matching(&tree, "/run/netns/cni-*").unwrap();
        let names: Vec<_> = found.iter().map(|it| it.file_name().unwrap()).collect();
        assert_eq!(names, ["cni-1", "cni-2"]);
        assert!(matching(&tree, "/run/other/x*").unwrap().is_empty());
    }
}
