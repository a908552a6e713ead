//! A cluster's place for one host.

use config::plans::Size;
use config::roles::Role;
use serde::{Deserialize, Serialize};

use super::{Disk, DiskStage, Host, Successor};
use crate::model::clock::Millis;

/// A host that has failed to join this often is exchanged for another.
const JOIN_ATTEMPTS: u32 = 3;

/// A place for one host. It is recorded before the host is acquired, and removed after it is released.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The node's name.
    pub name: String,
    /// What it runs.
    pub role: Role,
    /// The size that it is acquired with.
    pub initial_size: Size,
    /// Whether it stays.
    pub state: SlotState,
    /// The provider's response.
    pub host: Option<Host>,
    /// How far the host has come.
    #[serde(default)]
    pub stage: Stage,
    /// The attempts to join it that have failed.
    #[serde(default)]
    pub join_failures: u32,
    /// The preflight check that it failed while it was unused.
    pub unfit: Option<String>,
    /// Whether the operator or the tenant has asked for its replacement.
    pub request: Option<ReplaceRequest>,
    /// The volumes on it that may be lost. It expires with the request or the update that gave it.
    pub consent: Option<Consent>,
    /// The claims of which its disk has writes that neither a volume in service nor a backup has, as after a restore in its place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rolled_back: Vec<String>,
    /// Whether its disk has not been read since the cluster's objects were restored, so that it may have volumes which they lack.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unread: bool,
    /// Whether its cluster is destroyed without the tenant's consent, and its disk may have writes that no backup has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_consent: bool,
    /// Whether the final restore point of that delete has all its known volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_backed_up: bool,
    /// Who has reported that its disk is gone. The report is void once the host responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_loss: Option<DiskLoss>,
    /// The node's data disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Disk>,
    /// The name in its host's key, if that host has taken the disk over from another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
}

/// The source of a report that a host's disk is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskLoss {
    /// The provider has listed the host as lost.
    Provider,
    /// The operator, who may be mistaken, so the host is kept for a while.
    Operator,
}

/// A host that has left the cluster, and is not released yet because of the data on its disk. It is contacted only to back that up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptHost {
    /// The node's name.
    pub node: String,
    /// The provider's response.
    pub host: Host,
    /// The claims that were restored in its place.
    pub claims: Vec<String>,
    /// When it left.
    pub since: Millis,
    /// Whether the operator has given up its data.
    pub is_given_up: bool,
    /// Whether nobody has accepted the loss of that data. The host is then kept for as long as the cluster can be restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_consent: bool,
    /// Whether a restore point has its volumes by now. `claims` then has only those that cannot be backed up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_backed_up: bool,
    /// Whether it has responded since it left. Its disk exists then, and does not expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_returned: bool,
    /// As [`Slot::disk`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Disk>,
    /// As [`Slot::machine`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
}

impl KeptHost {
    /// Whether its data is neither given up nor all in a restore point. One that awaits consent may have host paths that no check saw.
    pub(crate) fn is_needed(&self) -> bool {
        !self.is_given_up && (self.awaits_consent || !self.is_backed_up || !self.claims.is_empty())
    }
}

/// The states of a [`Slot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SlotState {
    /// Part of the cluster.
    Active,
    /// To be drained and reset. Every attempt decides that again.
    Leaving,
    /// To be removed without being contacted. Every attempt decides that again.
    Dead,
    /// Never contacted again: the host may already be another tenant's.
    Releasing,
}

/// How far a slot's host has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// Nothing is installed on it.
    Unused,
    /// A plan that installs it was approved.
    Joining,
    /// It has been a working node.
    #[default]
    Joined,
}

/// For how long a request to replace a host holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplaceRequest {
    /// The host was down. The request is withdrawn if it recovers.
    WhileDown,
    /// Until the host is replaced.
    Always,
}

/// An accepted loss of volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Consent {
    /// The tenant's, for these claims.
    Tenant(Vec<String>),
    /// The operator's, for all claims on the host.
    Operator,
}

impl Slot {
    pub(crate) fn new(name: String, role: Role, initial_size: Size) -> Self {
        Self {
            name,
            role,
            initial_size,
            state: SlotState::Active,
            host: None,
            stage: Stage::Unused,
            join_failures: 0,
            unfit: None,
            request: None,
            consent: None,
            rolled_back: Vec::new(),
            is_unread: false,
            awaits_consent: false,
            is_backed_up: false,
            disk_loss: None,
            disk: None,
            machine: None,
        }
    }

    /// The name of a cluster's node or machine with this number.
    pub(crate) fn name_of(role: Role, number: u32) -> String {
        let kind = if role.is_master() { "master" } else { "worker" };
        format!("{kind}-{number}")
    }

    /// The name in its host's key.
    pub(crate) fn machine(&self) -> &str {
        self.machine.as_ref().unwrap_or(&self.name)
    }

    pub(crate) fn successor(&self) -> Option<&Successor> {
        self.disk.as_ref()?.successor.as_ref()
    }

    /// Whether it has a disk that is not in service yet.
    pub(crate) fn has_pending_disk(&self) -> bool {
        let disk = self.disk.as_ref();
        disk.is_some_and(|it| it.stage < DiskStage::InService)
    }

    /// Who has reported that its host is gone.
    pub(crate) fn host_loss(&self) -> Option<DiskLoss> {
        self.disk_loss.or_else(|| self.disk.as_ref()?.host_loss)
    }

    /// Withdraws the reports that its host is gone, as far as they match.
    pub(crate) fn withdraw_host_loss(&mut self, is_void: impl Fn(DiskLoss) -> bool) {
        let of_disk = self.disk.as_mut().map(|it| &mut it.host_loss);
        for loss in of_disk.into_iter().chain([&mut self.disk_loss]) {
            loss.take_if(|it| is_void(*it));
        }
    }

    pub(crate) fn cannot_join(&self) -> bool {
        self.stage != Stage::Joined && (self.unfit.is_some() || self.join_failures >= JOIN_ATTEMPTS)
    }

    /// Whether its host must be kept for the data on its disk when it leaves.
    pub(crate) fn has_unsaved_data(&self) -> bool {
        self.needs_consent() || !self.rolled_back.is_empty()
    }

    /// Whether its disk may have data that no backup has, and whose loss nobody has accepted.
    pub(crate) fn needs_consent(&self) -> bool {
        let is_written_off = self.disk_loss.is_some() || self.consent == Some(Consent::Operator);
        self.awaits_consent || (self.is_unread && !is_written_off)
    }

    /// Whether the loss of this claim's volume is accepted.
    pub(crate) fn may_lose(&self, claim: &str) -> bool {
        match &self.consent {
            Some(Consent::Operator) => true,
            Some(Consent::Tenant(accepted)) => accepted.iter().any(|it| it == claim),
            None => false,
        }
    }

    /// The failure domain of its host.
    pub(crate) fn zone(&self) -> Option<&str> {
        self.host.as_ref()?.zone.as_deref()
    }

    /// Whether it has a host that stays.
    pub(crate) fn is_member(&self) -> bool {
        self.state == SlotState::Active && self.host.is_some()
    }

    /// Whether its host is on its way out of the cluster.
    pub(crate) fn is_departing(&self) -> bool {
        matches!(self.state, SlotState::Leaving | SlotState::Dead)
    }
}
