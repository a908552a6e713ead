//! The marker in a backup directory that is a copy of another broker's.

use std::io;
use std::path::Path;

use anyhow::Result;

use super::audit::{Marker, STAMP, Stamp};
use super::directory::{self, MARKERS};
use crate::storage::backups;
use crate::storage::database::{Transaction, TransactionalStore};

/// The store's age at one time.
pub(crate) struct Age(Marker);

pub(crate) async fn current_marker(store: &impl TransactionalStore) -> Result<Option<Age>> {
    let stamp: Option<Stamp> = Transaction::begin(store).get(STAMP).await?;
    Ok(stamp.map(|it| Age(it.marker)))
}

/// Whether the directory has been used with this store, or the store with no directory.
pub(crate) async fn has_backups(directory: &Path, store: &impl TransactionalStore) -> Result<bool> {
    let is_new = current_marker(store)
        .await?
        .is_none_or(|it| it.0.counter == 0);
    Ok(is_new || !directory::read(directory)?.markers.is_empty())
}

/// Notes that the directory has the backups of a store of this age.
pub(crate) fn mark(directory: &Path, age: Option<&Age>) -> io::Result<()> {
    let Some(Age(marker)) = age else {
        return Ok(());
    };
    backups::create_directory(&directory.join(MARKERS))?;
    directory::mark(directory, marker, |other| marker.covers(other))
}
