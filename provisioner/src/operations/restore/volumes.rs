//! Restores the data of volumes after a cluster's restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent::component::Trace;
use agent::protocol::Request;
use agent::storage::volume::{Inventory, STATIC_ROOT, Volume};
use anyhow::{Context as _, Result, bail};

use crate::backup::restic::Restic;
use crate::host::site::Site;
use crate::model::catalog::{Entry, Source, VolumeBackup};
use crate::model::error::Error;
use crate::model::plan::View;
use crate::model::plan::placement::{self, Origin, Placer, Transfer};
use crate::operations::backup::verify_volumes;
use crate::phases::volumes::transfer::replace::{self, UndoPolicy};
use crate::phases::volumes::{self, transfer};
use crate::planning::survey::Wanted;

/// Which volumes get a backup's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum RestoredVolumes {
    /// Those that no worker has; the others keep their newer data
    #[default]
    Missing,
    /// All; their newer data is kept in an undo point
    All,
    /// None
    None,
}

/// The volumes' part of a cluster's restore.
pub(super) struct Recovery<'a> {
    pub wanted: &'a Wanted,
    pub backup: Option<Arc<VolumeBackup>>,
    pub choice: RestoredVolumes,
    pub undo: UndoPolicy,
}

impl Recovery<'_> {
    /// Checks the data before anything is changed.
    pub(super) fn check(&self, site: &Site<'_>, is_quick: bool) -> Result<()> {
        let (Wanted { spec, bundle, .. }, cancel) = (self.wanted, &site.environment.cancel);
        match self
            .backup
            .as_deref()
            .filter(|it| !it.catalog.volumes.is_empty())
        {
            Some(backup) if is_quick => Restic::new(backup, spec, Some(bundle), cancel)?
                .as_store()
                .require(&backup.catalog.volumes),
            Some(backup) => Ok(verify_volumes(backup, Some(spec), bundle, cancel).map(drop)?),
            None => Ok(()),
        }
    }

    /// Fills the empty static volumes of reinstalled workers before kubelet starts: a pod would take them for new.
    pub(super) fn fill_directories(&self, site: &Site<'_>) -> Result<()> {
        let Some(backup) = &self.backup else {
            return Ok(());
        };
        for entry in &backup.catalog.volumes {
            let Source { node, location, .. } = &entry.source;
            // A pod that has an empty one mounted would keep the directory that is replaced.
            let is_missing =
                |it: Inventory| !it.has(location) && !it.in_use.contains(&location.volume);
            if entry.source.is_static()
                && is_worker(site, node)
                && !site.is_skipped(node)
                && is_missing(site.inventory(node)?)
            {
                site.call(
                    node,
                    Request::Leaves(vec![Trace::Folder(STATIC_ROOT.to_owned())]),
                )?;
                transfer::import_directory(site, node, location, backup, entry)?;
            }
        }
        Ok(())
    }

    /// Gives each volume of the restored cluster its data.
    pub(super) fn run(&self, site: &Site<'_>) -> Result<()> {
        let all = site.kube().volumes()?;
        for (_, host) in site.spec.hosts().filter(|it| it.0.is_worker()) {
            let images = site.inventory(&host.name).unwrap_or_default().images;
            let count = images
                .iter()
                .filter(|image| all.iter().all(|it| it.name() != image.volume))
                .count();
            if count > 0 {
                site.environment.notice(&format!("warning: the backup does not know {count} of the volumes on {}, so they are deleted in seven days", host.name));
            }
        }
        if all.is_empty() {
            return Ok(());
        }
        // A claim that is newer than the backup may have left files in these.
        let unclaimed = all.iter().filter(|it| {
            it.claim_field("uid").is_empty()
                && is_worker(site, &it.node)
                && !site.is_skipped(&it.node)
        });
        volumes::empty(site, unclaimed)?;

        let found = self.wanted.look(site)?;
        let view = view(self.wanted.view(&found), site)?;
        let inventories = BTreeMap::from_iter(
            view.workers()
                .filter_map(|it| Some((it.host.name.as_str(), it.inventory()?))),
        );
        let mut transfers = Vec::new();
        for volume in placement::volumes(&view) {
            let (claim, own) = (volume.claim(), inventories.get(volume.node.as_str()));
            let from_backup = Transfer::from_backup(volume, self.backup.as_ref());
            if own.is_none() && is_worker(site, &volume.node) {
                site.environment.notice(&format!(
                    "warning: the volume of {claim} is unchanged, because {} is unavailable",
                    volume.node
                ));
            } else if self.choice == RestoredVolumes::All && from_backup.is_some() {
                transfers.extend(from_backup);
            } else if own.is_some_and(|it| {
                it.has(&volume.location) || volume.copy().is_none() && from_backup.is_none()
            }) {
                site.environment.notice(&format!(
                    "the volume of {claim} keeps the data that {} has",
                    volume.node
                ));
            } else if let Some(transfer) = surviving_copy(volume, &inventories).or(from_backup) {
                transfers.push(transfer);
            } else {
                site.environment.notice(&format!("warning: the volume of {claim} has no data: restore it with --claim, or delete the claim"));
            }
        }
        restore(site, &view, transfers.clone(), self.undo)?;
        for restored in &transfers {
            transfer::announce_later_claim(site, restored);
        }
        Ok(())
    }
}

pub(in crate::operations) fn view<'a>(mut view: View<'a>, site: &Site<'_>) -> Result<View<'a>> {
    view.cluster
        .provided
        .as_ref()
        .context("no API server lists the volumes")?;
    view.skip(|it| site.is_skipped(it));
    Ok(view)
}

/// Returns a message about each undo point.
pub(super) fn restore(
    site: &Site<'_>,
    view: &View<'_>,
    transfers: Vec<Transfer>,
    undo: UndoPolicy,
) -> Result<Vec<String>> {
    let mut messages = Vec::new();
    let mut report = |entries: Vec<Entry>| {
        for Entry { source, taken, .. } in entries {
            let message = format!(
                "the replaced data of {} is kept for a day: to undo the restore, restore it with --at {taken}",
                source.claim
            );
            site.environment.notice(&message);
            messages.push(message);
        }
    };
    let mut images = Vec::new();
    for it in transfers {
        match &it.from {
            Origin::Backup(backup, entry)
                if entry.source.is_static()
                    && it.volume.copy().is_none()
                    && is_worker(site, &it.volume.node) =>
            {
                report(replace::restore_directory(
                    site, &it.volume, backup, entry, undo,
                )?);
            }
            _ => images.push(it),
        }
    }
    let placement = Placer::new(view).place(images);
    for group in &placement.groups {
        report(replace::restore(site, group, undo)?);
    }
    match placement.shortage() {
        Some(shortage) => bail!(no_room(&shortage)),
        None => Ok(messages),
    }
}

pub(in crate::operations) fn no_room(shortage: &str) -> Error {
    Error::Invalid(format!(
        "{shortage}: add a worker with btrfs-progs, or free some space"
    ))
}

/// The newest copy that has been in service on any worker.
fn surviving_copy(volume: &Volume, inventories: &BTreeMap<&str, Inventory>) -> Option<Transfer> {
    let images = inventories
        .iter()
        .flat_map(|(worker, it)| it.images.iter().map(move |it| (*worker, it)));
    let newer = images.filter(|(_, it)| {
        it.volume == volume.name() && !it.is_staged && Some(it.copy) >= volume.copy()
    });
    let (worker, image) = newer.max_by_key(|(_, it)| it.copy)?;
    Some(Transfer {
        to: worker.to_owned(),
        ..Transfer::new(volume, Origin::Present(image.clone()))
    })
}

fn is_worker(site: &Site<'_>, name: &str) -> bool {
    site.spec
        .hosts()
        .any(|(role, it)| role.is_worker() && it.name == name)
}
