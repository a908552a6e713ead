//! The storage controller of one worker. Each round lists the objects, so nothing is mounted or deleted on stale knowledge.

mod api;
mod fence;
mod tasks;
mod upkeep;

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::{Value, json};

use self::api::{Api, Objects};
use self::tasks::Task;
use super::volume::{self, Image, MAX_PER_WORKER, SNAPSHOTS, USED, Volume, to_quantity};
use super::{container, disk, server, system};

/// The time between rounds while no object changes.
const IDLE: Duration = Duration::from_secs(15);
/// The same after a new failure, or while a volume waits for its pods to stop.
const RETRY: Duration = Duration::from_secs(2);
/// mke2fs's default for a disk.
const BYTES_PER_INODE: u32 = 16_384;

/// `provisioner-agent storage-controller`.
#[derive(Debug, Args)]
pub struct ControllerArgs {
    /// The name of this worker's Node
    #[arg(long)]
    node: String,
    /// Let the masters read volumes at this address, for scheduled backups
    #[arg(long)]
    listen: Option<SocketAddr>,
}

pub(crate) fn run(args: &ControllerArgs) -> Result<()> {
    system::create_directory(&container::directory())?;
    upkeep::start();
    if let Some(address) = args.listen {
        let listener =
            TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
        thread::spawn(move || server::serve(&listener));
    }
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(control(&args.node))
}

async fn control(node: &str) -> Result<()> {
    let api = Api::connect(node).await?;
    let (mut fence, mut logged) = (fence::Fence::default(), BTreeSet::new());
    loop {
        let mut round = Round {
            api: &api,
            node,
            errors: BTreeSet::new(),
            withheld: Vec::new(),
        };
        let objects = api.list().await;
        match &objects {
            Ok(objects) => {
                let result = round.run(objects).await;
                round.note(result.and_then(|()| fence.lift()));
            }
            Err(error) => {
                round
                    .errors
                    .insert(format!("cannot list the volumes: {error:#}"));
                round.note(fence.check().await);
            }
        }
        for error in round.errors.difference(&logged) {
            tracing::warn!(error, "will retry");
        }
        match objects {
            Ok(objects) if round.errors.is_subset(&logged) && round.withheld.is_empty() => {
                api.wait_for_change(&objects, IDLE).await
            }
            _ => tokio::time::sleep(RETRY).await,
        }
        logged = round.errors;
    }
}

/// One volume's failure does not hold up the others.
struct Round<'a> {
    api: &'a Api,
    node: &'a str,
    errors: BTreeSet<String>,
    /// Volumes that take no new pod, so that they can grow or be repaired once the current one has stopped.
    withheld: Vec<String>,
}

impl Round<'_> {
    async fn run(&mut self, objects: &Objects) -> Result<()> {
        let mut volumes = objects.volumes.clone();
        for task in tasks::plan(self.node, objects, &disk::inventory()?) {
            let result = self.perform(&task).await;
            if let (Ok(()), Task::Provision(volume)) = (&result, &task) {
                volumes.push(volume.clone());
            }
            if let (Err(error), Some((claim, reason))) = (&result, task.subject()) {
                self.note(
                    self.api
                        .warn(claim, reason, &format!("{}: {error:#}", self.node))
                        .await,
                );
            }
            self.note(result);
        }
        let inventory = disk::inventory()?;
        volumes.retain(|it| !self.withheld.iter().any(|name| name == it.name()));
        self.api
            .label_node(tasks::label_changes(&objects.node, &volumes, &inventory))
            .await?;
        let room = if inventory.images.len() < MAX_PER_WORKER {
            inventory.room
        } else {
            0
        };
        self.api.publish_room(objects, room).await
    }

    fn note(&mut self, result: Result<()>) {
        self.errors.extend(result.err().map(|it| format!("{it:#}")));
    }

    async fn perform(&mut self, task: &Task) -> Result<()> {
        match task {
            Task::Provision(volume) => self.provision(volume).await,
            Task::Warn(claim, reason, message) => self.api.warn(claim, reason, message).await,
            Task::Mount(_, image) => disk::publish(image).map(drop),
            Task::Repair(volume, image) => self.repair(volume, image).await,
            Task::Keep(image) => disk::keep(image),
            Task::Retire(image) => disk::retire(image),
            Task::Report(volume, used, has_snapshots) => {
                let annotations =
                    json!({USED: used.to_string(), SNAPSHOTS: has_snapshots.to_string()});
                self.api
                    .patch_volume(volume, &json!({"metadata": {"annotations": annotations}}))
                    .await
            }
            Task::Grow(volume, image, bytes) => self.grow(volume, image, *bytes).await,
            Task::Release(volume) => {
                if volume.is_reclaimed() {
                    disk::delete(|it| it.volume == volume.name())?;
                }
                tracing::info!(volume = volume.name(), "released");
                self.api.delete_volume(volume).await
            }
        }
    }

    async fn provision(&self, volume: &Volume) -> Result<()> {
        let new = Image {
            volume: volume.name().to_owned(),
            bytes: volume.capacity,
            is_staged: true,
            has_snapshots: volume.is_backed_up() && container::is_supported(),
            ..Image::default()
        };
        // The name contains the claim's UID, so an existing image is this claim's own.
        let mounted = match disk::inventory()?
            .image(&volume.location)
            .filter(|it| !it.is_staged)
        {
            Some(image) if image.used.is_some() => Ok(()),
            Some(image) => disk::publish(image).map(drop),
            None => disk::create(&new, BYTES_PER_INODE)
                .and_then(|()| disk::publish(&new).map(drop))
                .inspect_err(|_| {
                    drop(disk::delete(|it| {
                        it.volume == new.volume && it.copy == new.copy
                    }))
                }),
        };
        if mounted.is_err() {
            // The scheduler then chooses again.
            self.api
                .patch_claim(
                    claim(volume),
                    None,
                    &json!({"metadata": {"annotations": {tasks::SELECTED_NODE: null}}}),
                )
                .await?;
            return mounted;
        }
        // The scheduler checks the label as soon as the claim is bound.
        self.api
            .label_node(
                [(volume::node_label(volume.name()), json!(""))]
                    .into_iter()
                    .collect(),
            )
            .await?;
        tracing::info!(
            volume = volume.name(),
            claim = volume.claim(),
            "provisioned"
        );
        self.api.create_volume(volume).await
    }

    /// Stops the pods of a volume that has become read-only, then checks and mounts it again.
    async fn repair(&mut self, volume: &Volume, image: &Image) -> Result<()> {
        if !disk::inventory()?.in_use.contains(volume.name()) {
            tracing::warn!(
                volume = volume.name(),
                "checking a volume that became read-only"
            );
            return disk::publish(image).map(drop);
        }
        self.withheld.push(volume.name().to_owned());
        // First, or their replacements would mount it again.
        let label = (volume::node_label(volume.name()), Value::Null);
        self.api.label_node([label].into_iter().collect()).await?;
        let message = "the volume became read-only after an error: it is checked and mounted again once its pods have stopped. \
                       Pods with a controller are deleted; delete any other yourself";
        self.api
            .warn(claim(volume), "VolumeReadOnly", message)
            .await?;
        for pod in self
            .api
            .pods()
            .await?
            .iter()
            .filter(|it| tasks::is_replaceable_user(it, volume))
        {
            self.api.delete_pod(pod).await?;
        }
        Ok(())
    }

    async fn grow(&mut self, volume: &Volume, image: &Image, bytes: u64) -> Result<()> {
        if !disk::grow(image, bytes)? {
            self.withheld.push(volume.name().to_owned());
            let message = "this worker cannot grow a mounted file system: delete the pod to finish the resize";
            return self
                .api
                .warn(claim(volume), "FileSystemResizeRequired", message)
                .await;
        }
        // The claim comes first: kubelet would try to resize a volume that is larger than its claim's status.
        let capacity = json!({"capacity": {"storage": to_quantity(bytes)}});
        self.api
            .patch_claim(claim(volume), Some("status"), &json!({"status": capacity}))
            .await?;
        self.api
            .patch_volume(volume, &json!({"spec": capacity}))
            .await
    }
}

fn claim(volume: &Volume) -> &Value {
    &volume.object["spec"]["claimRef"]
}
