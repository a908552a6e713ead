//! Named restore points, which stay until their owner deletes them.
//!
//! A name is a second record of the same snapshots, so deleting it leaves the restore point its ordinary retention.

use std::path::Path;

use anyhow::{Result, bail};
use deletion::{Reason, Request};

use super::index::Index;
use super::record::{self, Header, Record};
use super::record::{Label, Retention};
use crate::model::error::Error;
use crate::volumes::model::catalog::parse_time;

const MAX_NAMES: usize = 20;

/// Checks that a name can be added. Returns `false` if an earlier attempt has added it since the time `requested`.
pub(crate) fn is_missing(directory: &Path, name: &str, requested: u64) -> Result<bool> {
    let mut count = 0;
    for record in record::all(directory)? {
        let record: Header = record?;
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

/// Names the newest backups of the volumes and the objects, as far as they were taken since the time `requested`.
pub(crate) fn add(directory: &Path, name: &str, requested: u64, now: u64) -> Result<()> {
    let mut index = Index::open(directory, true)?;
    if !is_missing(directory, name, requested)? {
        return Ok(());
    }
    let newest = index.records.iter().find(|record| record.is_complete());
    let mut record = newest.map(Header::load).transpose()?;
    if let Some(record) = &mut record {
        record
            .volumes
            .retain(|entry| entry.taken_seconds() > requested);
        record
            .objects
            .take_if(|it| it.is_inherited || parse_time(&it.taken) <= Some(requested));
    }
    let Some(record) = record.filter(|it| !it.volumes.is_empty()) else {
        bail!(Error::Invalid(format!(
            "no volume was backed up, so there is no restore point {name}: list the volumes"
        )));
    };
    index.add_record(Record {
        retention: Retention::Manual,
        label: Some(Label::Named(name.to_owned())),
        created: now,
        is_only_objects: false,
        ..record
    })?;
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
        .remove(&[position], |_| {
            Reason::OwnerRequest(Request::DeleteBackups)
        })
        .map(drop)
}
