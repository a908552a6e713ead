//! The simulated PersistentVolumes, and their copies on the workers' disks.
//!
//! After every step, complete or interrupted, each volume names a Node whose disk has the copy with the volume's newest data. The
//! only exception is a volume whose disk has failed, and only such a volume may go back to its backup.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use agent::facts::Facts;
use agent::storage::stream;
use agent::storage::volume::{HELD, Image, Inventory, Volume};
use serde_json::json;

use super::{World, ended, ensure};
use crate::model::plan::action::VolumeChange;
use crate::model::plan::{Action, ClusterPart, Step};
use crate::model::state::INVENTORY;
use crate::volumes::model::catalog::{Catalog, Entry, Source, VolumeBackup};
use crate::volumes::model::placement::{Origin, Transfer};

/// The room on each worker. It is small, so that some removals do not fit.
const DISK_BYTES: u64 = 5 << 30;

#[derive(Clone, Default)]
pub(crate) struct SimulatedStorage {
    /// Whether the bundle has what volumes need.
    pub is_enabled: bool,
    volumes: BTreeMap<String, Volume>,
    /// The images on each worker, by volume.
    disks: BTreeMap<String, BTreeMap<String, Image>>,
    /// The volumes whose disks have failed, and that are not restored yet.
    destroyed: BTreeSet<String>,
}

/// How far a step that moves volumes gets, in the order of [`transfer`](crate::volumes::phases::transfer).
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(crate) enum MoveProgress {
    /// The targets have staged copies.
    Staged,
    /// The worker is cordoned, and the pods are kept from the volumes.
    Held,
    /// The first volume names its new copy, and its old one still exists.
    FirstCommitted,
    Complete,
}

impl SimulatedStorage {
    fn inventory(&self, host: &str) -> Inventory {
        let images: Vec<Image> = self
            .disks
            .get(host)
            .into_iter()
            .flat_map(BTreeMap::values)
            .cloned()
            .collect();
        let used: u64 = images.iter().map(|image| image.bytes).sum();
        Inventory {
            room: DISK_BYTES - used,
            images,
            ..Inventory::default()
        }
    }

    fn disk(&mut self, host: &str) -> &mut BTreeMap<String, Image> {
        self.disks.entry(host.to_owned()).or_default()
    }

    /// Writes a volume's copy to its worker, in place of any earlier one there.
    fn write_image(&mut self, volume: &Volume, is_staged: bool) -> Result<(), String> {
        self.disk(&volume.node).remove(volume.name());
        ensure(
            self.inventory(&volume.node).room >= volume.capacity,
            "the target's disk is full",
        )?;
        let image = Image {
            volume: volume.name().to_owned(),
            copy: volume.copy().unwrap(),
            bytes: volume.capacity,
            is_staged,
            ..Image::default()
        };
        self.disk(&volume.node).insert(image.volume.clone(), image);
        Ok(())
    }

    fn hold(&mut self, name: &str, is_held: bool) {
        self.annotate(name, HELD, is_held.then_some("yes"));
    }

    pub(crate) fn annotate(&mut self, name: &str, key: &str, value: Option<&str>) {
        self.volumes.get_mut(name).unwrap().object["metadata"]["annotations"][key] = json!(value);
    }

    /// Stores a volume as the last release did.
    pub(crate) fn put_in_container(&mut self, name: &str) {
        let host = self.volumes[name].node.clone();
        self.disk(&host).get_mut(name).unwrap().is_in_container = true;
    }

    pub(super) fn report_inventory(&self, host: &str, facts: &mut Facts) {
        let mut output = Vec::new();
        stream::write_result(&mut output, Ok(self.inventory(host))).unwrap();
        facts.commands.insert(
            INVENTORY.to_owned(),
            ended(String::from_utf8(output).unwrap()),
        );
    }

    pub(super) fn list_volumes(&self) -> String {
        let items = Vec::from_iter(self.volumes.values().map(|volume| &volume.object));
        json!({"items": items}).to_string()
    }

    pub(super) fn erase_disk(&mut self, host: &str) {
        self.disks.remove(host);
    }

    /// Erases a disk through no fault of the plan.
    pub(super) fn lose_disk(&mut self, host: &str) {
        self.erase_disk(host);
        let lost = self.volumes.values().filter(|volume| volume.node == host);
        self.destroyed
            .extend(lost.map(|volume| volume.name().to_owned()));
    }

    /// Whether a step is the check for remaining volumes, and finds one. That stops the run, and does no harm.
    pub(crate) fn refuses(&self, step: &Step) -> bool {
        matches!(step.action, Action::Volume(VolumeChange::ConfirmEmpty(_)))
            && self.volumes.values().any(|volume| volume.node == step.host)
    }
}

impl World {
    /// Binds a new claim to a volume on a worker, if that worker takes pods and has room. Volumes of one namespace move together.
    pub(crate) fn create_volume(&mut self, host: &str, namespace: &str, gibibytes: u64) {
        let takes_pods = self.nodes.get(host).is_some_and(|node| !node.vacated)
            && !self.abandoned.contains(host);
        let name = format!("data-{}", self.storage.volumes.len());
        let spec = json!({"claimRef": {"namespace": namespace, "name": name, "uid": name}});
        let volume = Volume::new(&name, host, 0, gibibytes << 30, spec);
        if takes_pods && self.storage.write_image(&volume, false).is_ok() {
            self.storage.volumes.insert(name, volume);
        }
    }

    /// Tells the planner of the abandoned workers that respond, and of a backup that has an older state of every volume.
    pub(super) fn offer_volume_sources(&self, cluster: &mut ClusterPart) {
        for host in self
            .abandoned
            .iter()
            .filter(|host| self.hosts.contains_key(*host))
        {
            cluster
                .readable
                .insert(host.clone(), self.storage.inventory(host));
        }
        let entry = |volume: &Volume| Entry {
            bytes: volume.capacity,
            ..Entry::empty(Source::of(volume), "1970-01-01T00:00:00Z")
        };
        let catalog = Catalog {
            volumes: self.storage.volumes.values().map(entry).collect(),
            ..Catalog::default()
        };
        cluster.backup = Some(Arc::new(VolumeBackup {
            catalog,
            password: String::new().into(),
            directory: PathBuf::new(),
        }));
    }

    pub(crate) fn change_volumes(
        &mut self,
        host: &str,
        change: &VolumeChange,
        progress: MoveProgress,
    ) -> Result<(), String> {
        match change {
            VolumeChange::Move(transfers) | VolumeChange::Rescue(transfers, _) => {
                self.transfer(host, transfers, progress)?
            }
            VolumeChange::Convert(_) => return Err("no volume is in a container".to_owned()),
            VolumeChange::ConfirmEmpty(_) => {}
            VolumeChange::Resume(name) => self.storage.hold(name, false),
            VolumeChange::Forget(name) => return Err(format!("{name} still has a claim")),
        }
        self.check_volumes()
    }

    fn transfer(
        &mut self,
        host: &str,
        transfers: &[Transfer],
        progress: MoveProgress,
    ) -> Result<(), String> {
        let mut staged = Vec::new();
        for Transfer { volume, from, to } in transfers {
            let name = volume.name();
            ensure(
                self.storage.volumes[name].node == host,
                &format!("{name} is no longer on this worker"),
            )?;
            let is_destroyed = self.storage.destroyed.contains(name);
            match from {
                Origin::Worker => ensure(!is_destroyed, "its disk cannot be read")?,
                Origin::Backup(..) => ensure(
                    is_destroyed,
                    &format!("{name} loses its changes since the backup"),
                )?,
            }
            let takes_pods = self.nodes.get(to).is_some_and(|node| !node.vacated);
            ensure(
                takes_pods && self.file.contains(to),
                "pods cannot stay on the target",
            )?;
            self.last += 1;
            let copy = Volume::new(
                name,
                to,
                self.last,
                volume.capacity,
                volume.object["spec"].clone(),
            );
            self.storage.write_image(&copy, true)?;
            staged.push(copy);
        }
        if progress >= MoveProgress::Held {
            self.nodes.get_mut(host).ok_or("no node")?.vacated = true;
            for copy in &staged {
                self.storage.hold(copy.name(), true);
            }
        }
        match progress {
            MoveProgress::Staged | MoveProgress::Held => staged.clear(),
            MoveProgress::FirstCommitted => staged.truncate(1),
            MoveProgress::Complete => {}
        }
        for copy in staged {
            self.storage.write_image(&copy, false)?;
            self.storage.destroyed.remove(copy.name());
            if progress == MoveProgress::Complete {
                self.storage.disk(host).remove(copy.name());
            }
            self.storage.volumes.insert(copy.name().to_owned(), copy);
        }
        Ok(())
    }

    /// Checks this module's invariant.
    pub(super) fn check_volumes(&self) -> Result<(), String> {
        for (name, volume) in &self.storage.volumes {
            let has_data = self.storage.inventory(&volume.node).has(&volume.location)
                || self.storage.destroyed.contains(name);
            ensure(
                has_data && self.nodes.contains_key(&volume.node),
                &format!("the data of {name} is lost"),
            )?;
        }
        Ok(())
    }

    /// Whether pods can use every volume, on a worker of the file.
    pub(crate) fn are_volumes_available(&self) -> bool {
        let is_available =
            |volume: &Volume| self.file.contains(&volume.node) && volume.annotation(HELD).is_none();
        self.storage.destroyed.is_empty() && self.storage.volumes.values().all(is_available)
    }
}
