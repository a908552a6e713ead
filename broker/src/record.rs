//! What the store holds. A change that an older broker must not overwrite needs a new format in `database`.

mod binding;
mod cluster;
mod operation;
mod rollout;

pub use binding::Binding;
pub use cluster::{Attempt, Backup, Chore, Cluster, Drift, Health, Phase, Shape, Slot, SlotState};
pub use operation::{Operation, OperationKind, OperationState};
pub use rollout::{Rollout, RolloutState, Upgrade, UpgradeState};
