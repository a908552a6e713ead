//! Takes some volumes off a worker that is down, and that stays in the cluster for its other volumes.

use std::sync::Arc;

use super::recovery::view;
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::planning::survey::Wanted;
use crate::volumes::model::catalog::VolumeBackup;
use crate::volumes::model::placement::{self, Placer, Transfer};
use crate::volumes::phases::transfer;

/// Moves the volumes of these claims if they can be read, and restores them otherwise. The environment's removal gate decides last.
pub(crate) fn rescue_claims(
    wanted: &Wanted,
    backup: Option<VolumeBackup>,
    worker: &str,
    claims: &[String],
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let mut site = Site::connect_skipping_workers(&wanted.spec, Some(&wanted.bundle), environment)?;
    site.lock_skipping_workers("restore", false)?;
    let found = wanted.look(&site)?;
    let view = view(wanted.view(&found), &site)?;
    let inventory = site.inventory(worker).ok();
    let backup = backup.map(Arc::new);
    let mut transfers = Vec::new();
    for volume in
        placement::volumes(&view).filter(|it| it.node == worker && claims.contains(&it.claim()))
    {
        transfers.push(
            Transfer::rescue(volume, inventory.as_ref(), backup.as_ref()).ok_or_else(|| {
                Error::Unreachable(format!(
                    "{} has no backup, and cannot be read: repair {worker}",
                    volume.claim()
                ))
            })?,
        );
    }
    let placement = Placer::new(&view).without(worker).place(transfers);
    let host = wanted
        .spec
        .hosts()
        .map(|(_, host)| host)
        .find(|host| host.name == worker);
    let mut result = placement.ensure_fits();
    // One pod's unreadable backup must not keep the others down.
    for group in &placement.groups {
        environment.cancel.check()?;
        result = result.and(transfer::rescue(&site, worker, host, group).map_err(Error::from));
    }
    result
}
