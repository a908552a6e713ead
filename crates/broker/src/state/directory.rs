//! What the backup directory shows of the broker's state.
//!
//! A marker is an empty file named `ID.COUNTER`. So it needs no disk space, and brokers never overwrite each other's.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use config::broker::Release;
use daemon::timestamp::since_epoch;

use super::audit::{Facts, Marker};
use crate::model::clock;
use crate::model::record::Backup;
use crate::storage::backups::{self, names};
use crate::storage::replicas::ID_FILE;

pub(super) const MARKERS: &str = "store-marker";

/// The directory's part of the facts.
pub(super) fn read(directory: &Path) -> io::Result<Facts> {
    let markers = names(&directory.join(MARKERS))?;
    Ok(Facts {
        markers: markers.iter().filter_map(|it| parse(it)).collect(),
        directories: backups::clusters(directory)?,
        is_replica: is_replica(directory)?,
        ..Facts::default()
    })
}

fn is_replica(directory: &Path) -> io::Result<bool> {
    directory.join(ID_FILE).try_exists()
}

/// Writes a marker, then deletes the others that `replaces` selects. Only a store's or a replica's first marker creates the directory.
pub(super) fn mark(
    directory: &Path,
    marker: &Marker,
    replaces: impl Fn(&Marker) -> bool,
) -> io::Result<()> {
    let markers = directory.join(MARKERS);
    if marker.counter == 0 || (is_replica(directory)? && !markers.try_exists()?) {
        backups::create_directory(&markers)?;
        File::open(directory)?.sync_all()?;
    }
    File::create(markers.join(format!("{}.{}", marker.id, marker.counter)))?;
    File::open(&markers)?.sync_all()?;
    for name in names(&markers)? {
        if parse(&name).is_some_and(|it| it != *marker && replaces(&it)) {
            backups::remove_file(&markers.join(name))?;
        }
    }
    Ok(())
}

/// The finished backups in a cluster's directory, newest first, as if they were all of this release.
pub(super) fn backups(directory: &Path, release: &Release) -> io::Result<Vec<Backup>> {
    let describe = |file: String| {
        let metadata = fs::metadata(directory.join(&file))?;
        Ok(Backup {
            file,
            taken: clock::after(0, since_epoch(metadata.modified()?)),
            release: release.clone(),
            bytes: metadata.len(),
            keys: Vec::new(),
            has_volumes: false,
            is_expired: false,
        })
    };
    let files = names(directory)?.into_iter().rev();
    files
        .filter(|it| it.ends_with(".backup"))
        .map(describe)
        .collect()
}

fn parse(name: &str) -> Option<Marker> {
    let (id, counter) = name.split_once('.')?;
    Some(Marker {
        id: id.to_owned(),
        counter: counter.parse().ok()?,
    })
}
