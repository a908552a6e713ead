//! The environment of one of the broker's operations.

use std::sync::{Arc, Mutex, PoisonError};

use broker::driver::{Context, NodeFacts, Target};
use broker::model::failure::{Failure, FailureKind};

use super::causes::Causes;
use super::locks::{BrokerTransport, RefusedLocks};
use super::{Provisioner, Workspace};
use crate::model::plan::Phase;
use crate::operations::{self, Client, Environment, Error, Event, Proposal, RemovalGate};

pub(crate) struct Session<'a> {
    client: Client,
    workspace: Workspace,
    cluster: &'a str,
    context: &'a dyn Context,
    confirms_removals: bool,
    generation: u64,
}

impl<'a> Session<'a> {
    pub(crate) fn open(
        provisioner: &Provisioner,
        target: &'a Target,
        context: &'a dyn Context,
    ) -> Result<Self, Failure> {
        let workspace = Workspace::create(&provisioner.config, target)?;
        Ok(Self {
            client: Client {
                executable: Arc::clone(&provisioner.executable),
                ssh_config: workspace.ssh_config.clone(),
                is_here: false,
            },
            workspace,
            cluster: &target.name,
            context,
            confirms_removals: true,
            generation: provisioner.config.generation,
        })
    }

    /// For a restore, where the hosts that leave are gone already.
    pub(super) fn without_removal_gate(self) -> Self {
        Self {
            confirms_removals: false,
            ..self
        }
    }

    /// As [`Session::run`]. An [`Error::Invalid`] is a rejection, whose message the tenant reads.
    pub(crate) fn run_for_tenant<T>(
        self,
        operation: impl FnOnce(&Environment<'_>) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let result = self.run(|environment| match operation(environment) {
            Err(Error::Invalid(message)) => Ok(Err(message)),
            result => result.map(Ok),
        })?;
        result.map_err(|it| Failure::new(FailureKind::Rejected, it))
    }

    pub(crate) fn run<T>(
        self,
        operation: impl FnOnce(&Environment<'_>) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let (context, progress) = (self.context, Mutex::new(Progress::default()));
        let held = || progress.lock().unwrap_or_else(PoisonError::into_inner);
        let machine = nix::unistd::gethostname().unwrap_or_default();
        let holder = format!(
            "the broker on {} (pid {})",
            machine.to_string_lossy(),
            std::process::id()
        );
        let gate: RemovalGate<'_> = Box::new(|removal| {
            let facts = NodeFacts {
                is_up: removal.is_up,
                claims: removal.claims.clone(),
                rollbacks: super::report::rollbacks(&removal.rollbacks),
            };
            let verdict = context.confirm_removal(removal.host, &facts);
            Ok(verdict.inspect_err(|it| held().causes.refusal = Some(it.clone()))?)
        });
        let refused_locks = RefusedLocks::default();
        let transport = BrokerTransport {
            inner: self.client,
            refused: Arc::clone(&refused_locks),
            enlarge_disk: Box::new(|host, bytes| {
                let enlarged = context.enlarge_disk(host, bytes);
                Ok(enlarged.inspect_err(|it| held().causes.refusal = Some(it.clone()))?)
            }),
        };
        let environment = Environment {
            target: operations::Target::Ordered(self.cluster.to_owned()),
            cancel: operations::CancelToken::from(Arc::clone(context.cancelled()))
                .with_backup_repair(context.backup_repair()),
            events: Box::new(|event| {
                log(self.cluster, event);
                if let Some(text) = held().note(event) {
                    context.progress(&text);
                }
            }),
            approve: Box::new(|proposal| {
                Ok(context.approve(match proposal {
                    Proposal::Plan(plan) => plan.is_destructive(),
                    Proposal::Defragment => false,
                    // The tenant has asked for it.
                    Proposal::RestoreClaim { .. } | Proposal::MoveVolumes { .. } => {
                        return Ok(true);
                    }
                    Proposal::Restore { .. } | Proposal::FinishCaRotation => true,
                }))
            }),
            resize: Some(Box::new(|host| Ok(context.resize(&host.name)?))),
            confirm_removal: self.confirms_removals.then_some(gate),
            generation: Some(self.generation),
            ..Environment::new(transport, holder, self.workspace.state.clone())
        };
        operation(&environment).map_err(|error| {
            // Other steps continue after a failure. The broker takes the last report for the step that failed.
            if let Some(phase) = held().failed_phase {
                context.progress(activity(phase));
            }
            let refused_locks = refused_locks.lock().unwrap_or_else(PoisonError::into_inner);
            held().causes.failure(&error, &refused_locks)
        })
    }
}

#[derive(Default)]
struct Progress {
    phase: Option<Phase>,
    /// That of the first step that failed.
    failed_phase: Option<Phase>,
    causes: Causes,
}

impl Progress {
    /// Returns a report when a phase starts.
    fn note(&mut self, event: &Event<'_>) -> Option<String> {
        self.causes.note(event);
        match *event {
            Event::StepStarted {
                step,
                number,
                total,
                ..
            } if self.phase != Some(step.phase_id) => {
                self.phase = Some(step.phase_id);
                Some(format!(
                    "{} (step {number} of {total})",
                    activity(step.phase_id)
                ))
            }
            Event::StepFinished {
                step,
                error: Some(_),
            } => {
                self.failed_phase.get_or_insert(step.phase_id);
                None
            }
            _ => None,
        }
    }
}

/// A phase in words for a tenant, who has never seen a plan.
fn activity(phase: Phase) -> &'static str {
    match phase {
        Phase::Inventory => "recording the hosts",
        Phase::Packages => "installing packages",
        Phase::Bundle => "uploading software",
        Phase::NodeGuard => "isolating the hosts",
        Phase::WireGuard => "encrypting the network",
        Phase::Pki => "distributing certificates",
        Phase::Etcd => "setting up etcd",
        Phase::Network => "setting up the pod network",
        Phase::ControlPlane => "setting up the control plane",
        Phase::Workers => "setting up the workers",
        Phase::AddOns => "installing add-ons",
        Phase::Mesh => "installing the service mesh",
        Phase::Registry => "publishing routes",
        Phase::Resize => "applying host sizes",
        Phase::HostRemoval => "removing hosts",
        Phase::Cleanup => "cleaning up",
        Phase::Volumes => "converting volumes",
        other => other.display_name(),
    }
}

fn log(cluster: &str, event: &Event<'_>) {
    match *event {
        Event::StepFinished { step, error: None } => tracing::info!(
            cluster,
            host = step.host,
            step = step.what,
            "a step has finished"
        ),
        Event::StepFinished {
            step,
            error: Some(error),
        } => {
            tracing::warn!(
                cluster,
                host = step.host,
                step = step.what,
                error = error.to_string(),
                "a step failed"
            );
        }
        Event::Progress { host, text } => tracing::debug!(cluster, host, text, "progress"),
        Event::Notice(text) => tracing::debug!(cluster, text, "notice"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::Phase;

    #[test]
    fn every_phase_has_words_for_a_tenant() {
        for &phase in Phase::OF_CLUSTER {
            assert_ne!(super::activity(phase), phase.display_name());
        }
    }
}
