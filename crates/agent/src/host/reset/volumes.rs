//! The volumes that a reset deletes. Each gets an entry in the host's journal.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use deletion::{Asset, Deletion, Reason, Request};

use super::super::traces::{self, LOST_AND_FOUND};
use crate::layout::{STATIC_VOLUME_ROOT, VOLUME_ROOT};

/// Deletes the volumes in `directory`, which is where the receipt's `path` leads. Nothing may be mounted below it.
pub(super) fn delete(path: &str, directory: &Path) -> Result<()> {
    let parent = match path {
        VOLUME_ROOT => directory.join("images"),
        STATIC_VOLUME_ROOT => directory.to_owned(),
        _ => return Ok(()),
    };
    // A reset follows no link inside a data directory.
    if directory != parent && parent.is_symlink() || !parent.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(&parent)? {
        let entry = entry?;
        let (volume, metadata) = (entry.path(), entry.metadata()?);
        let decide = || {
            let reason = Reason::OwnerRequest(Request::ResetHost);
            Deletion::decide(Asset::VolumeData, &volume, reason)
        };
        let deleted = if metadata.is_file() && metadata.len() > 0 {
            decide()?.remove_file()
        } else if metadata.is_dir()
            && entry.file_name() != LOST_AND_FOUND
            && traces::content(&volume).is_some()
        {
            decide()?.remove_directory()
        } else {
            continue;
        };
        deleted.with_context(|| format!("cannot delete the volume {}", volume.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::super::reset;
    use super::*;
    use crate::component::Trace;
    use crate::host::Tree;

    #[test]
    fn a_reset_logs_each_volume_that_it_deletes() {
        static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
        deletion::set_fallback_log(|line| LINES.lock().unwrap().push(line.to_owned()));
        let root = tempfile::tempdir().unwrap();
        let (tree, lib) = (Tree::new(root.path()), root.path().join("var/lib"));
        // The operator has created one directory, so that one is only emptied.
        fs::create_dir_all(lib.join("gatehouse-volumes")).unwrap();
        let directories = [VOLUME_ROOT, STATIC_VOLUME_ROOT].map(|it| Trace::Folder(it.into()));
        traces::note(&tree, directories.into()).unwrap();
        for (file, content) in [
            ("gatehouse-storage/images/a.0.btrfs", "data"),
            ("gatehouse-storage/images/b.7.img", "data"),
            ("gatehouse-storage/images/b.7.unused", ""),
            ("gatehouse-volumes/1/table", "data"),
        ] {
            fs::create_dir_all(lib.join(file).parent().unwrap()).unwrap();
            fs::write(lib.join(file), content).unwrap();
        }
        fs::create_dir(lib.join("gatehouse-volumes/2")).unwrap();

        reset(&tree).map_err(|it| it.error).unwrap();

        let mut lines = LINES.lock().unwrap().clone();
        lines.retain(|line| line.contains(&*lib.to_string_lossy()));
        lines.sort();
        let expected = [
            "storage/images/a.0.btrfs",
            "storage/images/b.7.img",
            "volumes/1",
        ]
        .map(|it| {
            let lib = lib.display();
            format!(
                "deleting the volume data {lib}/gatehouse-{it}, because the host is being reset"
            )
        });
        assert_eq!(lines, expected);
        assert!(!lib.join("gatehouse-storage").exists());
    }
}
