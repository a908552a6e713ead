//! What the store holds. A change that an older broker must not overwrite needs a new format in `database`.

mod api_token;
mod applications;
mod binding;
mod cluster;
mod component;
mod controls;
mod disk;
mod domain;
mod host;
mod operation;
mod patches;
mod rollout;
mod slot;
mod system;
mod token_keys;
mod volumes;

pub use self::system::System;
pub(crate) use api_token::ApiToken;
pub use applications::{Applications, NodeUsage};
pub use binding::Binding;
pub use cluster::{Attempt, Backup, Chore, Cluster, Drift, Health, Loss, Phase, Shape};
pub use component::Component;
pub use controls::Controls;
pub(crate) use controls::LONGEST_GAP;
pub use disk::{Device, Disk, DiskStage, Disks, SpentDisk, Successor};
pub use domain::Domain;
pub use host::Host;
pub use operation::{LockWait, Operation, OperationKind, OperationState, SkipBackup};
pub use patches::Patches;
pub use rollout::{Rollout, RolloutState, Settings, Subject, Upgrade, UpgradeState};
pub use slot::{Consent, DiskLoss, KeptHost, ReplaceRequest, Slot, SlotState, Stage};
pub(crate) use token_keys::TOKEN_LIFETIME;
pub use token_keys::TokenKeys;
pub use volumes::{SupersededData, VolumeBackup, Volumes, WaitingVolumes};

pub use super::parameters::VolumeRequest;
