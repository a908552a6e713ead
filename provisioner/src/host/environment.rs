//! What an operation takes from its caller in place of process-wide state: the transport, the clock, the lock holder's name, the
//! state directory, the cancel token and the callbacks.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use config::cluster::Host;

pub use crate::host::cancel::CancelToken;
use crate::host::remote::Transport;
use crate::host::state_home::StateDirectory;
use crate::model::error::Error;
use crate::model::plan::{Plan, Step};
use crate::model::problem::Problem;
use crate::model::target::Target;

/// Receives progress. Steps on different hosts call it from different threads.
pub type EventSink<'a> = Box<dyn Fn(&Event<'_>) + Send + Sync + 'a>;

/// Decides whether a change may go ahead. `false` ends the operation with [`Error::Declined`].
pub type Approver<'a> = Box<dyn Fn(&Proposal<'_>) -> Result<bool> + Send + Sync + 'a>;

/// Gives a host the `size` that it has in the spec.
pub type Resizer<'a> = Box<dyn Fn(&Host) -> Result<()> + Send + Sync + 'a>;

/// Decides whether a host that is no longer in the spec may go. An error keeps the host, and ends the operation.
pub type RemovalGate<'a> = Box<dyn Fn(&Removal<'_>) -> Result<()> + Send + Sync + 'a>;

/// A host that is about to be removed, as the cluster reports it at that moment. `None` is unknown.
#[derive(Clone, Debug)]
pub struct Removal<'a> {
    /// Its name.
    pub host: &'a str,
    /// Whether a worker's Node is Ready, or a master's etcd member is healthy.
    pub is_up: Option<bool>,
    /// The bound claims whose volumes are on it, as `NAMESPACE/NAME`.
    pub claims: Option<Vec<String>>,
    /// The claims that are about to be restored in their place, with the times of their backups: `2026-12-23T14:00:00Z`.
    pub rollbacks: Vec<(String, String)>,
}

/// The surroundings of one operation.
pub struct Environment<'a> {
    /// What the operation acts on, which decides the wording of advice.
    pub target: Target,
    /// How hosts are reached.
    pub transport: Box<dyn Transport + 'a>,
    /// The time source of every wait.
    pub clock: Box<dyn Clock + 'a>,
    /// The name under which hosts are locked.
    pub holder: String,
    /// The broker's `generation`, if it acts for one.
    pub generation: Option<u64>,
    /// Where the journal and the inventory are kept.
    pub state: StateDirectory,
    /// Stops the operation after the running steps.
    pub cancel: CancelToken,
    /// Receives progress.
    pub events: EventSink<'a>,
    /// Called before every round that has steps, and before a restore or the end of a CA rotation. The hosts are locked.
    pub approve: Approver<'a>,
    /// Replaces `resize.command`.
    pub resize: Option<Resizer<'a>>,
    /// Called just before a removed host's Node or etcd member is deleted, and again before the host is reset.
    pub confirm_removal: Option<RemovalGate<'a>>,
}

impl<'a> Environment<'a> {
    /// An environment that discards events and approves everything.
    #[must_use]
    pub fn new(transport: impl Transport + 'a, holder: String, state: StateDirectory) -> Self {
        Self {
            target: Target::Cluster,
            transport: Box::new(transport),
            clock: Box::new(SystemClock),
            holder,
            generation: None,
            state,
            cancel: CancelToken::default(),
            events: Box::new(|_| {}),
            approve: Box::new(|_| Ok(true)),
            resize: None,
            confirm_removal: None,
        }
    }

    pub(crate) fn emit(&self, event: &Event<'_>) {
        (self.events)(event);
    }

    pub(crate) fn notice(&self, text: &str) {
        self.emit(&Event::Notice(text));
    }

    pub(crate) fn propose(&self, proposal: &Proposal<'_>) -> Result<(), Error> {
        (self.approve)(proposal)?
            .then_some(())
            .ok_or(Error::Declined)
    }
}

/// Monotonic time. Tests replace it, so that timeouts take no time.
pub trait Clock: Send + Sync {
    /// The current time.
    fn now(&self) -> Instant;

    /// Blocks for this long.
    fn sleep(&self, duration: Duration);
}

struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep(&self, duration: Duration) {
        thread::sleep(duration);
    }
}

/// Progress of an operation. Its text may come from an untrusted host.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// The preflight checks found errors or warnings.
    Problems(&'a [Problem]),
    /// The operation is about to end with [`Error::Preflight`].
    PreflightFailed {
        /// The problems that stop it.
        blockers: &'a [Problem],
        /// The hosts that fail a check which another host could pass.
        unfit: &'a [String],
    },
    /// This host cannot be reached or belongs to another cluster, or its connection was lost.
    Unreachable(&'a str),
    /// An approved plan starts. The hosts are inspected again after each round, so another may follow.
    RoundStarted(&'a Plan),
    /// A step starts.
    StepStarted {
        /// The step.
        step: &'a Step,
        /// The standard name of its phase.
        phase: &'a str,
        /// How many steps of this round have started, including this one.
        number: usize,
        /// How many steps this round has.
        total: usize,
    },
    /// What a host is doing or waiting for.
    Progress {
        /// The host.
        host: &'a str,
        /// One line.
        text: &'a str,
    },
    /// A step has ended.
    StepFinished {
        /// The step.
        step: &'a Step,
        /// Why it failed, if it did.
        error: Option<&'a Error>,
    },
    /// The round has ended, successfully or not.
    RoundFinished,
    /// Every host matches the spec. A rotation gets here once for each of its stages.
    Converged {
        /// How many rounds it took; 0 if there was nothing to do.
        rounds: usize,
    },
    /// A message for the operator.
    Notice(&'a str),
}

/// A change that needs approval.
#[derive(Clone, Copy, Debug)]
pub enum Proposal<'a> {
    /// One round of steps.
    Plan(&'a Plan),
    /// The cluster's data is replaced with a backup.
    Restore {
        /// When the backup was taken: `2026-12-23T14:00:00Z`.
        taken: &'a str,
    },
    /// Volumes get a new copy, and their pods restart.
    MoveVolumes {
        /// Their claims.
        claims: &'a str,
        /// The worker.
        to: &'a str,
        /// Whether the pods run during the copy.
        is_live: bool,
    },
    /// One claim's data is replaced with a backup's.
    RestoreClaim {
        /// `NAMESPACE/NAME`
        claim: &'a str,
        /// When its data was backed up.
        taken: &'a str,
    },
    /// etcd is compacted and defragmented.
    Defragment,
    /// The old CAs are removed.
    FinishCaRotation,
}
