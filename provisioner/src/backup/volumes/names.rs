//! Named restore points, which stay until their owner deletes them.
//!
//! A name is a second record of the same snapshots, so deleting it leaves the restore point its ordinary retention.

use std::path::Path;

use anyhow::{Result, bail};
use deletion::{Reason, Request};

use super::index::{self, Index};
use super::retention::{Label, Retention};
use crate::model::error::Error;

const MAX_NAMES: usize = 20;

/// Checks that a name can be added. Returns `false` if an earlier attempt has added it since the time `requested`.
pub(crate) fn is_missing(directory: &Path, name: &str, requested: u64) -> Result<bool> {
    let mut count = 0;
    for record in index::records(directory)? {
        let record = record?;
        count += usize::from(record.name().is_some());
        if record.name() == Some(name) && record.created > requested {
            return Ok(false);
        } else if record.name() == Some(name) {
            bail!(Error::Invalid(format!(
                "the restore point {name} exists: delete it, or choose another name"
            )));
        }
    }
    if count >= MAX_NAMES {
        bail!(Error::Invalid(format!(
            "the cluster has {MAX_NAMES} named restore points, which is the limit: delete one"
        )));
    }
    Ok(true)
}

/// Names the newest backups of the volumes, as far as they were taken since the time `requested`.
pub(crate) fn add(directory: &Path, name: &str, requested: u64, now: u64) -> Result<()> {
    let mut index = Index::open(directory, true)?;
    if !is_missing(directory, name, requested)? {
        return Ok(());
    }
    let newest = index.records.iter().find(|record| record.is_complete());
    let stored_bytes = newest
        .and_then(|record| record.stored_bytes)
        .unwrap_or_default();
    let mut catalog = newest
        .map(|record| record.catalog.clone())
        .unwrap_or_default();
    catalog
        .volumes
        .retain(|entry| entry.taken_seconds() > requested);
    if catalog.volumes.is_empty() {
        bail!(Error::Invalid(format!(
            "no volume was backed up, so there is no restore point {name}: list the volumes"
        )));
    }
    index.add(
        catalog,
        Retention::Manual,
        Some(Label::Named(name.to_owned())),
        stored_bytes,
        now,
    )?;
    index.commit();
    Ok(())
}

/// Deletes a name. A later backup deletes the data that nothing else needs.
pub(crate) fn delete(directory: &Path, name: &str) -> Result<()> {
    let mut index = Index::open(directory, true)?;
    let Some(position) = index
        .records
        .iter()
        .position(|record| record.name() == Some(name))
    else {
        bail!(Error::Invalid(format!(
            "there is no restore point with the name {name}: list the restore points"
        )));
    };
    index
        .remove(position, Reason::OwnerRequest(Request::DeleteBackups))
        .map(drop)
}
