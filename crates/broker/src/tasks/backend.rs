//! Everything that a cluster's tasks read or change outside the process: the clock, the store, hosts and files.

use std::sync::Arc;
use std::time::Duration;

use config::broker::{Release, Template, Window};

use crate::decisions::gate::Permit;
use crate::driver::{
    BackupRepair, BackupReport, BackupRules, Context, DiskWork, Report, SupersededBackup,
    VolumeChange,
};
use crate::hosts::provider::{
    self, Acquire, Attach, Destroy, Device, Host, Listed, ListedDisk, Offer, ReleaseDisk, Resize,
    SilentHosts, Start,
};
use crate::model::failure::Failure;
use crate::model::record::{Cluster, Rollout, Shape, Subject};
use crate::model::situation::Situation;

/// One job's access to the outside. `live` has the real one, and `simulation` another.
pub(crate) trait Backend: Sync {
    fn situation(&self) -> Situation<'_>;
    fn sleep(&self, duration: Duration);
    /// Makes `count` calls that may run in parallel, waits for all, and returns the first failure.
    fn each(
        &self,
        count: usize,
        call: &(dyn Fn(usize) -> Result<(), Failure> + Sync),
    ) -> Result<(), Failure>;

    fn fleet(&self) -> Vec<Arc<Cluster>>;
    fn backup_repair(&self, _cluster: &str) -> Option<BackupRepair> {
        None
    }
    fn backup_rules(&self, cluster: &Cluster) -> BackupRules;
    fn rollout(&self, subject: Subject) -> Result<Option<Rollout>, Failure>;
    /// Changes the job's record, unless `change` fails. It may run more than once.
    fn update(
        &self,
        change: &dyn Fn(&mut Cluster) -> Result<(), Failure>,
    ) -> Result<Cluster, Failure>;

    fn acquire(&self, request: &Acquire) -> Result<Host, Failure>;
    /// Waits for hosts that were created with the broker's user data, by node name. A failure names those that are not ready.
    fn await_first_boot(&self, hosts: &[(&str, &Host)]) -> Result<(), Failure>;
    /// What the provider can supply, as far as the cluster's release can use it.
    fn offer(&self, cluster: &Cluster) -> Result<Offer, Failure>;
    fn list(&self, cluster: &str) -> Result<(Vec<Listed>, Vec<ListedDisk>), Failure>;
    /// Powers on those of the hosts that are stopped.
    fn start_stopped(&self, request: &Start) -> Result<SilentHosts, Failure>;
    fn resize(&self, request: &Resize) -> Result<(), Failure>;
    fn release(&self, request: &provider::Release, permit: &Permit) -> Result<(), Failure>;
    fn attach(&self, request: &Attach) -> Result<Device, Failure>;
    fn destroy_machine(&self, request: &Destroy, permit: &Permit) -> Result<(), Failure>;
    fn release_disk(&self, request: &ReleaseDisk, permit: &Permit) -> Result<(), Failure>;

    fn data_disk(
        &self,
        desired: &Desired<'_>,
        work: &DiskWork,
        context: &dyn Context,
    ) -> Result<u64, Failure>;
    fn apply(&self, desired: &Desired<'_>, context: &dyn Context) -> Result<(), Failure>;
    fn maintain(
        &self,
        desired: &Desired<'_>,
        window: Option<Window>,
        context: &dyn Context,
    ) -> Result<(), Failure>;
    fn check(&self, desired: &Desired<'_>, context: &dyn Context) -> Result<Report, Failure>;
    fn restore(
        &self,
        desired: &Desired<'_>,
        file: &str,
        context: &dyn Context,
    ) -> Result<(), Failure>;
    fn destroy(
        &self,
        desired: &Desired<'_>,
        context: &dyn Context,
        permit: &Permit,
    ) -> Result<(), Failure>;

    /// Writes and verifies a backup. Returns its size and its volumes.
    fn back_up(
        &self,
        desired: &Desired<'_>,
        file: &str,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<(u64, BackupReport), Failure>;
    fn back_up_volumes(
        &self,
        desired: &Desired<'_>,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<BackupReport, Failure>;
    fn back_up_superseded(
        &self,
        desired: &Desired<'_>,
        request: &SupersededBackup<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure>;
    fn rescue_volumes(
        &self,
        desired: &Desired<'_>,
        node: &str,
        claims: &[String],
        context: &dyn Context,
    ) -> Result<(), Failure>;
    fn change_volumes(
        &self,
        desired: &Desired<'_>,
        change: &VolumeChange<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure>;
    fn delete_backup(&self, cluster: &str, file: &str, permit: &Permit) -> Result<(), Failure>;
    /// Deletes all of a cluster's backups, and its record.
    fn purge(&self, cluster: &Cluster, permit: &Permit) -> Result<(), Failure>;
}

/// What a cluster file is written from.
pub(crate) struct Desired<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) shape: &'a Shape,
    pub(crate) release: &'a Release,
    pub(crate) shared: &'a Template,
}
