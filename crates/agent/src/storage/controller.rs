//! The storage controller of one worker. Each round lists the objects, so nothing is mounted or deleted on stale knowledge.

mod api;
mod fence;
mod objects;
mod quota;
mod retention;
mod tasks;
mod upkeep;

use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Args;
use deletion::{CopyLocation, Reason, Request};
use serde_json::{Value, json};

use self::api::{Api, Objects};
use self::objects::SELECTED_NODE;
use self::retention::Fate;
use self::tasks::Task;
use super::volume::{self, Image, MOUNTED_COPY, USED, Volume, to_quantity};
use super::{disk, records, server, space, system};
use crate::controller::{self, Controller, Round};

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
    /// The most bytes that the cluster's volumes with backups may have together
    #[arg(long)]
    backup_quota: Option<u64>,
}

pub(crate) fn run(args: &ControllerArgs) -> Result<()> {
    system::create_directory(volume::ROOT)?;
    upkeep::start();
    if let Some(address) = args.listen {
        let listener =
            TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
        thread::spawn(move || server::serve(&listener));
    }
    controller::run(async {
        Ok(StorageController {
            api: Api::connect(&args.node).await?,
            node: &args.node,
            backup_quota: args.backup_quota,
            fence: fence::Fence::default(),
        })
    })
}

struct StorageController<'a> {
    api: Api,
    node: &'a str,
    backup_quota: Option<u64>,
    fence: fence::Fence,
}

impl StorageController<'_> {
    /// Lists the other workers' volumes only if a task depends on them. If that fails, the other tasks still run.
    async fn plan(&self, objects: &mut Objects, round: &mut Round) -> Result<Vec<Task>> {
        let disk = disk::inventory()?;
        let mut tasks = tasks::plan(self.node, self.backup_quota, objects, &disk);
        if tasks.iter().any(Task::depends_on_cluster_volumes) {
            let listed = self.api.cluster_volumes(round).await;
            objects.cluster_volumes = round.note(listed);
            match objects.cluster_volumes {
                Some(_) => tasks = tasks::plan(self.node, self.backup_quota, objects, &disk),
                None => tasks.retain(|task| !task.depends_on_cluster_volumes()),
            }
        }
        Ok(tasks)
    }
}

impl Controller for StorageController<'_> {
    const RESYNC: Duration = Duration::from_secs(15);

    async fn reconcile(&mut self, round: &mut Round) -> Result<()> {
        let objects = self.api.list(round).await;
        let Some(mut objects) = round.note(objects) else {
            round.poll_again();
            return self.fence.check().await;
        };
        let tasks = self.plan(&mut objects, round).await?;
        let mut runner = TaskRunner {
            api: &self.api,
            node: self.node,
            round,
            withheld: Vec::new(),
            waiting: Vec::new(),
        };
        runner.run(&objects, tasks).await?;
        self.fence.lift()
    }
}

/// Performs the tasks of one round. One volume's failure does not hold up the others.
struct TaskRunner<'a> {
    api: &'a Api,
    node: &'a str,
    round: &'a mut Round,
    /// Volumes that take no new pod, so that they can grow or be repaired once the current one has stopped.
    withheld: Vec<String>,
    /// The bytes of each request that waits for a larger data disk.
    waiting: Vec<u64>,
}

impl TaskRunner<'_> {
    async fn run(&mut self, objects: &Objects, planned: Vec<Task>) -> Result<()> {
        let mut volumes = objects.volumes.items.clone();
        for task in planned {
            if self.awaits_disk(&task).await? {
                continue;
            }
            let result = self.perform(&task).await;
            if let (Ok(()), Task::Provision(volume)) = (&result, &task) {
                volumes.push(volume.clone());
            }
            if let (Err(error), Some((claim, reason))) = (&result, task.subject()) {
                self.round.note(
                    self.api
                        .warn(&claim, reason, &format!("{}: {error:#}", self.node))
                        .await,
                );
            }
            self.round.note(result);
        }
        let inventory = disk::inventory()?;
        if inventory.demand.is_some() {
            self.round.note(space::publish_demand(self.waiting.clone()));
        }
        volumes.retain(|it| !self.withheld.iter().any(|name| name == it.name()));
        self.api
            .label_node(tasks::label_changes(&objects.node, &volumes, &inventory))
            .await?;
        self.api
            .publish_room(objects, tasks::room_for(&inventory))
            .await
    }

    /// Whether a task has to wait until the broker has enlarged the data disk. No watch reports that, so the controller polls.
    async fn awaits_disk(&mut self, task: &Task) -> Result<bool> {
        let (Task::Provision(volume) | Task::Grow(volume, ..)) = task else {
            return Ok(false);
        };
        let Some(bytes) = tasks::awaited_room(task, &disk::inventory()?) else {
            return Ok(false);
        };
        self.waiting.push(bytes);
        self.round.poll_again();
        let message = format!(
            "the claim waits until the data disk of {} has grown, after the cluster's next health check: `gatehouse show` starts one, and reports a full quota",
            self.node
        );
        let claim = volume.claim_reference();
        self.round
            .note(self.api.warn(&claim, "WaitingForDisk", &message).await);
        Ok(true)
    }

    /// Keeps new pods away from a volume. No watch reports when its current pods have stopped, so the controller polls.
    fn withhold(&mut self, volume: &Volume) {
        self.withheld.push(volume.name().to_owned());
        self.round.poll_again();
    }

    async fn perform(&mut self, task: &Task) -> Result<()> {
        match task {
            Task::Provision(volume) => self.provision(volume).await,
            Task::Refuse(volume, cause) => {
                self.api
                    .warn(&volume.claim_reference(), "ProvisioningFailed", cause)
                    .await?;
                self.return_claim(volume).await
            }
            Task::Warn(claim, reason, message) => self.api.warn(claim, reason, message).await,
            Task::Mount(_, image) => disk::publish(image).map(drop),
            Task::Repair(volume, image) => self.repair(volume, image).await,
            Task::Keep(image) => disk::cancel_expiry(image),
            Task::Unnamed(image, Fate::Expire) => disk::expire_staged(image),
            Task::Unnamed(image, Fate::Retire) => disk::retire(image),
            Task::Unnamed(_, Fate::List(volume)) => {
                self.api.create_volume(volume).await?;
                tracing::warn!(
                    volume = volume.name(),
                    "listed an image without a PersistentVolume as retained"
                );
                Ok(())
            }
            Task::Unnamed(image, Fate::DeleteMoved) => {
                disk::delete(Reason::VerifiedCopy(CopyLocation::MovedVolume), |it| {
                    it.path() == image.path()
                })
            }
            Task::Remember(image, claim) => records::write(image, claim),
            Task::Report(volume, used) => {
                let annotations = json!({
                    MOUNTED_COPY: volume.copy().map(|it| it.to_string()),
                    USED: used.to_string(),
                });
                self.api
                    .patch_volume(volume, json!({"metadata": {"annotations": annotations}}))
                    .await
            }
            Task::Grow(volume, image, bytes) => self.grow(volume, image, *bytes).await,
            Task::Release(volume) => {
                if volume.is_reclaimed() {
                    // Another copy that has been in service has other data than the one that the owner has given up.
                    disk::delete(Reason::OwnerRequest(Request::DeleteClaim), |it| {
                        it.volume == volume.name()
                            && (it.is_staged
                                || Some(it.copy) == volume.copy()
                                || volume.was_moved_from(it))
                    })?;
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
            ..Image::default()
        };
        let mounted = match disk::inventory()?
            .image(&volume.location)
            .filter(|it| !it.is_staged)
        {
            Some(image) if image.used.is_some() => Ok(()),
            Some(image) => disk::publish(image).map(drop),
            None => disk::create(&new, BYTES_PER_INODE)
                .and_then(|()| disk::publish(&new).map(drop))
                .inspect_err(|_| drop(disk::discard(&new))),
        };
        if mounted.is_err() {
            self.return_claim(volume).await?;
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

    /// Makes the scheduler choose a worker for a claim again.
    async fn return_claim(&self, volume: &Volume) -> Result<()> {
        let patch = json!({"metadata": {"annotations": {SELECTED_NODE: null}}});
        self.api.patch_claim(volume, patch).await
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
        self.withhold(volume);
        // First, or their replacements would mount it again.
        let label = (volume::node_label(volume.name()), Value::Null);
        self.api.label_node([label].into_iter().collect()).await?;
        let message = "the volume became read-only after an error: it is checked and mounted again once its pods have stopped. \
                       Pods with a controller are deleted; delete any other yourself";
        self.api
            .warn(&volume.claim_reference(), "VolumeReadOnly", message)
            .await?;
        for pod in self
            .api
            .pods(self.round)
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
            self.withhold(volume);
            let message = "this worker cannot grow a mounted file system: delete the pod to finish the resize";
            return self
                .api
                .warn(
                    &volume.claim_reference(),
                    "FileSystemResizeRequired",
                    message,
                )
                .await;
        }
        // The claim comes first: kubelet would try to resize a volume that is larger than its claim's status.
        let capacity = json!({"capacity": {"storage": to_quantity(bytes)}});
        self.api
            .patch_claim_status(volume, json!({"status": capacity}))
            .await?;
        self.api
            .patch_volume(volume, json!({"spec": capacity}))
            .await
    }
}
