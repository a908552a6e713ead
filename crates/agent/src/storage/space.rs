//! The free space on a worker's disk, and who may take it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use anyhow::Result;
use nix::sys::statvfs::statvfs;

use super::volume::ROOT;
use crate::layout::DATA_DISK_MARKER;

/// A capture writes it when its spool file has filled the disk.
const EXHAUSTED_MARKER: &str = "/run/gatehouse-storage/exhausted";

/// The controller writes the sizes of the requests into it that wait for a larger data disk.
const DEMAND_FILE: &str = "/run/gatehouse-storage/demand";
/// The broker considers no more requests at once.
const MAX_DEMANDS: usize = 20;

pub(super) const NO_ROOM: &str =
    "the volume's worker has no room for a snapshot: free some space, or move a volume";

/// The file system that holds the images.
pub(super) struct Space {
    available: u64,
    /// What no volume may claim. It is for container images, logs, indexes and spool files.
    reserve: u64,
    /// What not even a spool file may take.
    minimum: u64,
}

impl Space {
    pub(super) fn read() -> Result<Self> {
        let disk = statvfs(ROOT).or_else(|_| statvfs("/var/lib"))?;
        let device = |path| fs::metadata(path).map(|it| it.dev()).ok();
        let is_kubelets = device(ROOT) == device("/var/lib/kubelet");
        Ok(Self {
            minimum: if is_kubelets { 1280 << 20 } else { 64 << 20 },
            available: disk.blocks_available() * disk.fragment_size(),
            // kubelet evicts pods below 1 GiB.
            reserve: (disk.blocks() * disk.fragment_size() / 10).clamp(2 << 30, 20 << 30),
        })
    }

    /// What spool files, second copies and containers' margins can still take.
    pub(super) fn spare(&self) -> u64 {
        self.available.saturating_sub(self.minimum)
    }

    pub(super) fn is_full(&self) -> bool {
        self.spare() < 64 << 20
    }

    /// Whether it is full, or a capture has lately failed for that reason.
    pub(super) fn is_crowded(&self) -> bool {
        let marked = fs::metadata(EXHAUSTED_MARKER).and_then(|it| it.modified());
        self.is_full()
            || marked.is_ok_and(|time| time.elapsed().is_ok_and(|age| age.as_secs() < 600))
    }

    /// The size of the largest new volume.
    pub(super) fn room(&self, unallocated: u64) -> u64 {
        self.available.saturating_sub(self.reserve + unallocated)
    }
}

/// See [`Inventory::demand`](super::volume::Inventory::demand).
pub(super) fn demand() -> Option<Vec<u64>> {
    fs::exists(DATA_DISK_MARKER).is_ok_and(|it| it).then(|| {
        let text = fs::read_to_string(DEMAND_FILE).unwrap_or_default();
        text.lines().filter_map(|it| it.parse().ok()).collect()
    })
}

/// The smallest requests come first, so that one beyond the quota holds up no other.
pub(super) fn publish_demand(mut requests: Vec<u64>) -> Result<()> {
    requests.sort_unstable();
    let sums = requests.into_iter().scan(0_u64, |sum, bytes| {
        *sum = sum.saturating_add(bytes);
        Some(format!("{sum}\n"))
    });
    Ok(fs::write(
        DEMAND_FILE,
        String::from_iter(sums.take(MAX_DEMANDS)),
    )?)
}

/// Makes the worker count as crowded for a while, so that the caller of a capture can try again without a spool file.
pub(super) fn note_exhaustion() {
    let _ = fs::write(EXHAUSTED_MARKER, "\n");
}
