//! What the provisioner asks of a worker's volumes. Each job is a process of its own, and writes a [result](super::stream).

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::os::fd::AsFd as _;

use anyhow::{Context as _, Result};
use deletion::Reason;
use serde::{Deserialize, Serialize};

use super::data_disk::{self, DiskRequest};
use super::snapshot::{Capture, Receive};
use super::stream::write_result;
use super::volume::{Image, Location, ORIGINAL_EXISTS, Store};
use super::{disk, export, import, pause, receive, server, system};

const STANDBY: &str = "-";

/// One job.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Job {
    /// Report the [`Inventory`](super::volume::Inventory).
    List,
    /// Send some volumes as they are at one instant.
    Capture(Capture),
    /// On a master: a capture by a worker's controller, or else its inventory.
    Fetch {
        /// What to capture.
        capture: Option<Capture>,
        /// Where the controller listens.
        worker: SocketAddr,
        /// The stem of the client certificate.
        identity: String,
    },
    /// Report the [`Progress`](super::snapshot::Progress) of an interrupted transfer, if there is one.
    Progress {
        /// The name of the PersistentVolume.
        volume: String,
        /// The copy that it names.
        current: Option<u64>,
    },
    /// Receive a snapshot.
    Receive(Receive),
    /// Receive a tar archive.
    Import {
        /// Where it goes.
        location: Location,
        /// The copy that the PersistentVolume names. Other staged copies are left over from earlier attempts.
        current: Option<u64>,
        /// If a static volume's files become an image: its size.
        convert: Option<u64>,
    },
    /// Delete this image of a volume.
    DeleteCopy(Location, Reason),
    /// Empty these static directories. Their files are kept beside them.
    SetAside(Vec<u32>),
    /// Stop kubelet, and the pods that use local volumes.
    StopPods,
    /// Undo [`Job::StopPods`].
    StartPods,
    /// Prepare or use the host's data disk.
    DataDisk(DiskRequest),
}

impl Job {
    /// The agent's arguments for it.
    #[must_use]
    pub fn arguments(&self) -> [String; 2] {
        ["storage".to_owned(), serde_json::json!(self).to_string()]
    }

    /// The arguments of an agent that waits for a job, as the first line of its input.
    #[must_use]
    pub fn standby_arguments() -> [String; 2] {
        ["storage", STANDBY].map(str::to_owned)
    }

    /// The command with which a running agent starts it.
    #[must_use]
    pub fn command(&self) -> Vec<String> {
        ["/proc/self/exe".to_owned()]
            .into_iter()
            .chain(self.arguments())
            .collect()
    }
}

pub(crate) fn run(job: &str) -> Result<()> {
    // Without the line buffer of `Stdout`.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    system::enlarge_pipe(io::stdin());
    system::enlarge_pipe(&output);
    let job = match job {
        STANDBY => io::stdin().lines().next().context("no job was sent")??,
        _ => job.to_owned(),
    };
    let result = match serde_json::from_str(&job)? {
        Job::List => return write_result(output, disk::inventory()),
        Job::Capture(capture) => return export::capture(&capture, output),
        Job::Fetch {
            capture,
            worker,
            identity,
        } => return server::fetch(worker, &identity, capture.as_ref(), output),
        Job::Progress { volume, current } => {
            return write_result(output, receive::progress(&volume, current));
        }
        Job::DataDisk(request) => return write_result(output, data_disk::run(&request)),
        Job::Receive(request) => receive::run(&request, BufReader::new(io::stdin())),
        Job::Import {
            location,
            current,
            convert,
        } => import(location, current, convert, BufReader::new(io::stdin())),
        Job::DeleteCopy(Location { volume, store }, reason) => disk::delete(reason, |it| {
            it.volume == volume && Store::Image(it.copy) == store
        }),
        Job::SetAside(numbers) => numbers.into_iter().try_for_each(disk::set_aside),
        Job::StopPods => pause::stop_pods(),
        Job::StartPods => pause::start_pods(),
    };
    write_result(output, result)
}

fn import(
    Location { volume, store }: Location,
    current: Option<u64>,
    convert: Option<u64>,
    input: impl BufRead,
) -> Result<()> {
    let copy = match store {
        Store::Image(copy) => copy,
        Store::Directory(number) => return import::directory(number, input),
    };
    disk::delete(ORIGINAL_EXISTS, |it| {
        it.volume == volume && it.is_staged && Some(it.copy) != current
    })?;
    let image = Image {
        volume,
        copy,
        bytes: convert.unwrap_or_default(),
        is_staged: true,
        ..Image::default()
    };
    let result = match convert {
        Some(_) => import::files_as_image(&image, input),
        None => import::image(&image, input),
    };
    result.inspect_err(|_| drop(disk::discard(&image)))
}
