//! The work on a host for its data disk.

use agent::storage::data_disk::{DiskAction, DiskRequest};
use agent::storage::jobs::Job;
use anyhow::{Context as _, Result};
use broker::driver::{Context, DiskStep, DiskWork, Target};
use broker::model::failure::Failure;
use config::cluster::ClusterSpec;

use super::session::Session;
use super::{Provisioner, parse};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::phases::nodes;

/// How long a host may take to copy its volumes to the disk.
const ADOPT_SECONDS: u64 = 6 * 3600;
/// A mount waits for the multi-mount protection, and replays the journal.
const STEP_SECONDS: u64 = 600;

impl Provisioner {
    pub(super) fn work_on_disk(
        &self,
        target: &Target,
        work: &DiskWork,
        context: &dyn Context,
    ) -> Result<u64, Failure> {
        let spec = parse(&target.file, target)?;
        Session::open(self, target, context)?.run(|environment| Ok(run(&spec, work, environment)?))
    }
}

fn run(spec: &ClusterSpec, work: &DiskWork, environment: &Environment<'_>) -> Result<u64> {
    let node = &work.node;
    let (role, host) = spec
        .hosts()
        .find(|(_, host)| host.name == *node)
        .with_context(|| format!("{node} is not in the cluster file"))?;
    let (action, seconds) = match work.step {
        DiskStep::Vacate => return vacate(spec, node, environment).map(|()| 0),
        DiskStep::Reach => return Site::connect_one(spec, host, environment).map(|_| 0),
        DiskStep::Format => (DiskAction::Format, STEP_SECONDS),
        DiskStep::Adopt => (DiskAction::Adopt, ADOPT_SECONDS),
        DiskStep::Mount => (DiskAction::Mount, STEP_SECONDS),
    };
    let mut site = Site::connect_one(spec, host, environment)?;
    // A disk grows in the middle of a move, whose operation has the lock.
    if action == DiskAction::Adopt && site.is_owned(node)? {
        site.lock("apply", false)?;
    }
    let request = DiskRequest {
        key: work.key.clone(),
        serial: work.serial.clone(),
        bytes: work.bytes,
        is_masters: role.is_master(),
        action,
    };
    site.storage_within(node, &Job::DataDisk(request), seconds)
}

/// The next `apply` uncordons the node, on this host or on its successor.
fn vacate(spec: &ClusterSpec, node: &str, environment: &Environment<'_>) -> Result<()> {
    let mut site = Site::connect_skipping_workers(spec, None, environment)?;
    site.lock_skipping_workers("apply", false)?;
    nodes::empty(&site, node)?;
    // The pods have stopped, but may have left writes in the page cache.
    site.run(node, &["sync"], "").map(drop)
}
