//! Restores the data of volumes after a cluster's restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent::component::Trace;
use agent::protocol::Request;
use agent::storage::volume::{Inventory, STATIC_ROOT, Volume};
use anyhow::{Context as _, Result};

use super::corrections::{self, Correction, Evidence, Registration};
use super::objects;
use crate::backup::restic::Restic;
use crate::host::site::Site;
use crate::model::kube;
use crate::model::plan::View;
use crate::operations::backup::verify_volumes;
use crate::planning::survey::Wanted;
use crate::volumes;
use crate::volumes::model::catalog::{Entry, Source, VolumeBackup};
use crate::volumes::model::placement::{self, Origin, Placer, Transfer};
use crate::volumes::phases::transfer;
use crate::volumes::phases::transfer::replace::{self, UndoPolicy};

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
pub(crate) struct Recovery<'a> {
    pub wanted: &'a Wanted,
    pub backup: Option<Arc<VolumeBackup>>,
    /// The newest restore points, which say what has happened to the volumes since the backup.
    pub newest: Vec<Entry>,
    pub choice: RestoredVolumes,
    /// Whether only masters were lost.
    pub are_disks_intact: bool,
    pub undo: UndoPolicy,
}

impl Recovery<'_> {
    /// Checks the data before anything is changed.
    pub(crate) fn check(&self, site: &Site<'_>, is_quick: bool) -> Result<()> {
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
    pub(crate) fn fill_directories(&self, site: &Site<'_>) -> Result<()> {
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

    /// Makes objects that were saved at this time describe the volumes as they are now. A failure does not stop other corrections.
    ///
    /// A volume whose claim cannot be created is left for another attempt, or registered as Released in the `last` one.
    pub(crate) fn correct_objects(&self, site: &Site<'_>, saved: u64, last: bool) -> Result<()> {
        let kube = site.kube();
        let (volumes, claims) = (kube.volumes()?, kube.list(&kube::objects(objects::CLAIMS))?);
        let namespaces = kube.list(&kube::names("namespaces"))?.into_iter();
        let mut evidence = Evidence {
            saved,
            volumes: &volumes,
            claims: &claims,
            terminating_namespaces: namespaces
                .filter_map(|it| it.is_terminating.then_some(it.name))
                .collect(),
            newest: &self.newest,
            restorable: self.backup.as_ref().map_or(&[], |it| &it.catalog.volumes),
            are_disks_intact: self.are_disks_intact,
            keeps_restored_claims: self.choice == RestoredVolumes::All,
            ..Evidence::default()
        };
        for (_, host) in site.spec.hosts().filter(|it| it.0.is_worker()) {
            match site.inventory(&host.name) {
                Ok(found) => drop(evidence.inventories.insert(host.name.clone(), found)),
                Err(_) => drop(evidence.unavailable.insert(host.name.clone())),
            }
        }
        let (mut result, mut is_retained) = (Ok(()), true);
        for correction in corrections::plan(&evidence) {
            site.environment.cancel.check()?;
            // A claim that is replaced must not take the data of its volume with it.
            if !is_retained && matches!(correction, Correction::Register(_)) {
                break;
            }
            let outcome = match (objects::correct(site, &correction), correction) {
                (Err(error), Correction::Register(it)) if last && it.place.is_some() => {
                    let name = &it.name;
                    let warning = format!("warning: cannot bind the volume {name}: {error:#}");
                    site.environment.notice(&warning);
                    let released = Registration { owner: None, ..it };
                    objects::correct(site, &Correction::Register(released))
                }
                (outcome, correction) => {
                    is_retained &= outcome.is_ok() || !matches!(correction, Correction::Retain(_));
                    outcome
                }
            };
            result = result.and(outcome);
        }
        result.and(objects::delete_outdated_pods(site))
    }

    /// Gives each volume of the restored cluster its data.
    pub(crate) fn run(&self, site: &Site<'_>) -> Result<()> {
        let all = site.kube().volumes()?;
        if all.is_empty() {
            return Ok(());
        }
        // A claim that is newer than the backup may have left files in these.
        let unclaimed = all.iter().filter(|it| {
            it.claim_field("uid").is_empty()
                && is_worker(site, &it.node)
                && !site.is_skipped(&it.node)
        });
        volumes::phases::empty(site, unclaimed)?;

        let found = self.wanted.look(site)?;
        let view = view(self.wanted.view(&found), site)?;
        let inventories = BTreeMap::from_iter(
            view.workers()
                .filter_map(|it| Some((it.host.name.as_str(), it.inventory()?))),
        );
        let mut transfers = Vec::new();
        let claims = kube::values(objects::CLAIMS, &["metadata", "uid"]);
        let claims = site.kube().list(&claims)?;
        // The controller manager has only just started, and may not have released the volumes of replaced claims yet.
        let is_needed = |volume: &&Volume| {
            volume.object["spec"]["persistentVolumeReclaimPolicy"] != "Delete"
                || !volume.is_bound()
                || claims
                    .iter()
                    .any(|it| it.value == volume.claim_field("uid"))
        };
        for volume in placement::volumes(&view).filter(is_needed) {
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
            } else if self.are_disks_intact && !site.skipped().is_empty() {
                site.environment.notice(&format!("warning: the volume of {claim} is not restored, because it may have moved to a worker that is unavailable: restore it with --claim if it has not"));
            } else if let Some(transfer) = from_backup {
                transfers.push(transfer);
            } else {
                site.environment.notice(&format!("warning: the volume of {claim} has no data: restore it with --claim, or delete the claim"));
            }
        }
        restore(site, &view, transfers, self.undo).map(drop)
    }
}

pub(crate) fn view<'a>(mut view: View<'a>, site: &Site<'_>) -> Result<View<'a>> {
    view.cluster
        .provided
        .as_ref()
        .context("no API server lists the volumes")?;
    view.skip(|it| site.is_skipped(it));
    Ok(view)
}

/// Returns a message about each undo point.
pub(crate) fn restore(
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
    placement.ensure_fits()?;
    Ok(messages)
}

fn is_worker(site: &Site<'_>, name: &str) -> bool {
    site.spec
        .hosts()
        .any(|(role, it)| role.is_worker() && it.name == name)
}
