//! The environment of one of the broker's operations.

use std::sync::{Arc, Mutex, PoisonError};

use broker::driver::{Context, Target};
use broker::failure::{Failure, FailureKind};
use tempfile::TempDir;

use super::{Provisioner, parse, ssh_config};
use crate::operations::{Client, Environment, Error, Event, Proposal, StateDirectory, Step};

/// Its state directory is temporary: the broker's record, which every broker can read, takes the place of the inventory.
pub(super) struct Session<'a> {
    client: Client,
    state: StateDirectory,
    cluster: &'a str,
    context: &'a dyn Context,
    _directory: TempDir,
}

impl<'a> Session<'a> {
    pub(super) fn open(
        provisioner: &Provisioner,
        target: &'a Target,
        context: &'a dyn Context,
    ) -> Result<Self, Failure> {
        let config = &provisioner.config;
        // The parser has then checked the addresses that go into the SSH configuration.
        target
            .previous
            .iter()
            .chain([&target.file])
            .try_for_each(|it| parse(it, target).map(drop))?;
        let failed = |error| {
            Failure::new(
                FailureKind::Step,
                format!("cannot write a temporary directory: {error}"),
            )
        };
        let directory = TempDir::with_prefix("gatehouse-").map_err(failed)?;
        let ssh_config = ssh_config::write(
            directory.path(),
            target.hosts.values(),
            config.ssh_config.as_deref(),
        );
        Ok(Self {
            client: Client {
                executable: Arc::clone(&provisioner.executable),
                ssh_config: ssh_config.map_err(failed)?,
                is_here: false,
            },
            state: StateDirectory::new(directory.path().to_owned())
                .with_checksum_cache(config.state.join("checked")),
            cluster: &target.name,
            context,
            _directory: directory,
        })
    }

    pub(super) fn run<T>(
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
        let environment = Environment {
            cancel: Arc::clone(context.cancelled()).into(),
            events: Box::new(|event| {
                log(self.cluster, event);
                if let Some(text) = held().note(event) {
                    context.progress(&text);
                }
            }),
            approve: Box::new(|proposal| {
                let is_harmless = matches!(proposal, Proposal::Plan(plan) if !plan.steps.iter().any(Step::is_destructive));
                Ok(context.approve(!is_harmless))
            }),
            resize: Some(Box::new(|host| Ok(context.resize(&host.name)?))),
            ..Environment::new(self.client, holder, self.state)
        };
        operation(&environment).map_err(|error| match (&error, held().blocked.take()) {
            (Error::Incomplete { .. }, Some(blocked)) => failure(&blocked),
            _ => failure(&error),
        })
    }
}

#[derive(Default)]
struct Progress {
    phase: String,
    /// A blocked drain only skips its worker, but it is what the tenant has to fix.
    blocked: Option<Error>,
}

impl Progress {
    /// Returns a report when a phase starts.
    fn note(&mut self, event: &Event<'_>) -> Option<String> {
        match *event {
            Event::StepStarted {
                phase,
                number,
                total,
                ..
            } if phase != self.phase => {
                phase.clone_into(&mut self.phase);
                return Some(format!("{} (step {number} of {total})", activity(phase)));
            }
            Event::StepFinished {
                error: Some(error @ Error::Blocked(_)),
                ..
            } => self.blocked = Some(error.clone()),
            _ => {}
        }
        None
    }
}

/// A phase in words for a tenant, who has never seen a plan.
fn activity(phase: &str) -> &str {
    match phase {
        "inventory" => "recording the hosts",
        "bundle" => "uploading software",
        "node guard" => "isolating the hosts",
        "wireguard" => "encrypting the network",
        "pki" => "distributing certificates",
        "etcd" => "setting up etcd",
        "network" => "setting up the pod network",
        "control plane" => "setting up the control plane",
        "workers" => "setting up the workers",
        "add-ons" => "installing add-ons",
        "mesh" => "installing the service mesh",
        "registry" => "publishing routes",
        "resize" => "applying host sizes",
        "host removal" => "removing hosts",
        "cleanup" => "cleaning up",
        other => other,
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

pub(super) fn failure(error: &Error) -> Failure {
    let kind = match error {
        Error::Invalid(_) | Error::Preflight(_) => FailureKind::Invalid,
        Error::Locked(_) => FailureKind::Locked,
        Error::Unreachable(_) => FailureKind::Unreachable,
        Error::Blocked(_) => FailureKind::Blocked,
        Error::StepFailed(_) | Error::Incomplete { .. } => FailureKind::Step,
        Error::Cancelled(_) => FailureKind::Cancelled,
        Error::Declined => FailureKind::Declined,
    };
    Failure::new(kind, error.to_string())
}

#[cfg(test)]
mod tests {
    use crate::plan::names::standard;
    use crate::planner::phases;

    #[test]
    fn every_phase_has_words_for_a_tenant() {
        for name in phases().map(|it| standard(it.name)) {
            assert_ne!(super::activity(name), name);
        }
    }
}
