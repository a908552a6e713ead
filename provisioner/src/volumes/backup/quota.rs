//! How large a cluster's repository may become.

use std::path::Path;

use anyhow::{Result, ensure};
use indicatif::HumanBytes;

/// A quota that several clusters share.
#[derive(Clone, Copy, Debug)]
pub struct SharedQuota {
    /// For all their backups.
    pub bytes: u64,
    /// What everything but this cluster's volumes takes of it.
    pub used_elsewhere: u64,
    /// The part of that which cannot expire. The other clusters give up the rest at their next backups.
    pub needed_elsewhere: u64,
}

/// The tightest bound on a repository's size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    /// For the newest backup.
    pub bytes: u64,
    pub bound: Bound,
    /// For all backups; at most `bytes`.
    pub with_history: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bound {
    /// `volume_backups.quota`
    Cluster,
    Shared,
    Disk,
}

impl Limit {
    /// `free`: what the repository's disk has above its reserve; `None` for a bucket. Pure.
    ///
    /// The quotas of all tenants may exceed the disk. None takes more than four times what it leaves free, so smaller ones still fit.
    pub(super) fn new(
        own: u64,
        shared: Option<SharedQuota>,
        stored: u64,
        free: Option<u64>,
    ) -> Self {
        let (mut bounds, mut left) = (vec![(own, Bound::Cluster)], u64::MAX);
        if let Some(SharedQuota {
            bytes,
            used_elsewhere,
            needed_elsewhere,
        }) = shared
        {
            left = bytes.saturating_sub(used_elsewhere);
            bounds.push((bytes.saturating_sub(needed_elsewhere), Bound::Shared));
            let share = |free| (free + stored + used_elsewhere) / 5 * 4;
            bounds.extend(free.map(|it| (share(it).saturating_sub(used_elsewhere), Bound::Disk)));
        }
        let (bytes, bound) = bounds
            .into_iter()
            .min_by_key(|it| it.0)
            .expect("it has the cluster's");
        Self {
            bytes,
            bound,
            with_history: bytes.min(left),
        }
    }
}

/// The bytes that backups may still take on a disk, which may also hold etcd or other clusters' backups.
pub(super) fn free_space(directory: &Path) -> Result<u64> {
    let (available, reserve) = disk(directory)?;
    Ok(available.saturating_sub(reserve))
}

pub(super) fn check_free_space(directory: &Path) -> Result<()> {
    let (available, reserve) = disk(directory)?;
    ensure!(
        available > reserve,
        "the backups' disk has less than {} free: free some space",
        HumanBytes(reserve)
    );
    Ok(())
}

fn disk(directory: &Path) -> Result<(u64, u64)> {
    let disk = nix::sys::statvfs::statvfs(directory)?;
    let reserve = broker::storage::disk::reserve_bytes(disk.blocks() * disk.fragment_size());
    Ok((disk.blocks_available() * disk.fragment_size(), reserve))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(used_elsewhere: u64, stored: u64, free: Option<u64>) -> (u64, Bound) {
        let limit = Limit::new(
            100_000,
            Some(SharedQuota {
                bytes: 200_000,
                used_elsewhere,
                needed_elsewhere: used_elsewhere,
            }),
            stored,
            free,
        );
        (limit.bytes, limit.bound)
    }

    #[test]
    fn a_tenants_clusters_share_one_quota() {
        assert_eq!(limit(0, 0, Some(1 << 40)), (100_000, Bound::Cluster));
        assert_eq!(limit(150_000, 0, None), (50_000, Bound::Shared));
        assert_eq!(limit(250_000, 0, None), (0, Bound::Shared));
    }

    #[test]
    fn large_tenants_leave_room_for_a_small_one() {
        let (disk, mut stored) = (100_000, [0; 5]);
        for turn in 0..100 {
            let free = disk - stored.iter().sum::<u64>();
            stored[turn % 5] = limit(0, stored[turn % 5], Some(free)).0;
        }
        let (bytes, bound) = limit(0, 0, Some(disk - stored.iter().sum::<u64>()));
        assert!(bytes > 3000 && bound == Bound::Disk, "{bytes}");
    }
}
