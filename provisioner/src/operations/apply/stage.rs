//! What a stage of the reconcile loop remembers between its rounds.

use crate::execution::Setbacks;
use crate::execution::journal::Journal;
use crate::model::pki::rotation::Step;
use crate::model::problem::Problem;

/// The certificates or keys that a stage replaces on request, besides making the hosts match the file.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::operations) enum Rotation {
    #[default]
    Nothing,
    /// Every certificate is issued again, with a new key.
    Certificates,
    /// The CAs take this step of their rotation.
    Authorities(Step),
    /// The key that encrypts Secrets takes this step of its rotation.
    Encryption(Step),
    /// The key that signs service account tokens takes this step of its rotation.
    ServiceAccounts(Step),
}

/// The state that one round of a stage passes to the next. It holds no facts about the hosts, which every round reads again.
#[derive(Default)]
pub(super) struct StageProgress {
    pub requested_rotation: Rotation,
    /// The requested rotation until a survey starts it, which happens only once. The stage does not end before that.
    pub pending_rotation: Rotation,
    /// Certificates that were issued before this time are renewed. It is cleared once a complete plan has run.
    pub renew_before: Option<i64>,
    /// The problems that the caller has seen, so that no warning is repeated.
    pub reported: Vec<Problem>,
    /// The result of the stage's only attempt to defragment etcd. A failure is returned last, so that it delays no repair.
    pub defragmentation: Option<anyhow::Result<()>>,
    /// The failures that the stage has tolerated. The first round that passes preflight sets it.
    pub setbacks: Option<Setbacks>,
    /// The journal exists once a plan has started to run.
    pub journal: Option<Journal>,
}

impl StageProgress {
    pub(super) fn new(rotation: Rotation) -> Self {
        Self {
            requested_rotation: rotation,
            pending_rotation: rotation,
            ..Self::default()
        }
    }
}
