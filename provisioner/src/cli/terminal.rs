//! The environment of an operation that runs from the command line: terminal output, confirmations and signals.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Result, bail};
use config::cluster::ClusterSpec;
use daemon::output;

use super::SpecArgs;
use super::scope::Scope;
use crate::cli::progress::Display;
use crate::host::environment::{Approver, CancelToken, Environment, Proposal};
use crate::host::remote::{Client, Executable};
use crate::host::state_home::StateDirectory;
use crate::model::plan::{Approval, shown};

/// What a defragmentation interrupts.
const DEFRAGMENT: &str = "Each etcd member pauses in turn, and so does any API server on its host.";

impl SpecArgs {
    /// For a command that a signal may kill at any moment. Progress is printed as plain lines.
    pub(crate) fn environment<'a>(&self, scope: Scope<'a>) -> Result<Environment<'a>> {
        self.environment_with(scope, false, CancelToken::default())
    }

    /// For a command that stops in an orderly way at the first SIGINT or SIGTERM. The second one exits at once.
    /// `is_live`: draw progress bars if standard error is a terminal.
    pub(crate) fn interruptible<'a>(
        &self,
        scope: Scope<'a>,
        is_live: bool,
    ) -> Result<Environment<'a>> {
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            // In this order: the first signal finds the flag unset.
            signal_hook::flag::register_conditional_shutdown(
                signal,
                130,
                Arc::clone(&interrupted),
            )?;
            signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
        }
        self.environment_with(
            scope,
            is_live && io::stderr().is_terminal(),
            interrupted.into(),
        )
    }

    fn environment_with<'a>(
        &self,
        scope: Scope<'a>,
        is_live: bool,
        cancel: CancelToken,
    ) -> Result<Environment<'a>> {
        let executable =
            Executable::agent().context("read the agent, which is uploaded to the hosts")?;
        let client = Client {
            executable: Arc::new(executable),
            ssh_config: scope
                .ordered()
                .map_or(&self.ssh_config, |it| &it.ssh_config)
                .clone(),
            is_here: self.is_here,
        };
        let display = Display::new(scope.target(), is_live, &cancel);
        let mut environment = Environment {
            cancel,
            events: Box::new(move |event| display.show(event)),
            target: scope.target(),
            ..Environment::new(client, holder(), StateDirectory::of_user())
        };
        if let Some(ordered) = scope.ordered() {
            environment.state.clone_from(&ordered.state);
            environment.generation = Some(ordered.generation);
            // Plans then show a pending resize as the broker's do.
            environment.resize = Some(Box::new(|_| bail!("only the broker resizes its hosts")));
        }
        Ok(environment)
    }
}

fn holder() -> String {
    let user = std::env::var("USER").unwrap_or_else(|_| "somebody".to_owned());
    let machine = nix::unistd::gethostname().unwrap_or_default();
    let process = std::process::id();
    format!("{user}@{} (pid {process})", machine.to_string_lossy())
}

/// Prints every plan, and asks for confirmation unless `yes` or `approval` covers it.
pub(crate) fn approver<'a>(
    scope: Scope<'a>,
    spec: &ClusterSpec,
    approval: Approval,
    yes: bool,
) -> Approver<'a> {
    let (cluster, approval) = (spec.name.clone(), Mutex::new(approval));
    Box::new(move |proposal| {
        let question = match *proposal {
            Proposal::Plan(plan) => {
                scope.ordered().map_or(Ok(()), |it| it.check(plan))?;
                output::print(&shown(plan))?;
                let mut approval = approval.lock().unwrap_or_else(PoisonError::into_inner);
                approval.question(plan).map(str::to_owned)
            }
            Proposal::Restore { taken } => Some(format!(
                "All changes to {cluster} since {taken} will be lost. Its API is unavailable \
                 during the restore."
            )),
            Proposal::RestoreClaim { claim, taken } => Some(format!(
                "The data of {claim} will be replaced with that of {taken}, and its pods restart."
            )),
            Proposal::MoveVolumes {
                claims,
                to,
                is_live,
            } => Some(format!(
                "The volumes of {claims} are copied to {to}. Their pods {}.",
                if is_live {
                    "restart afterwards"
                } else {
                    "are down meanwhile"
                }
            )),
            Proposal::Defragment => Some(DEFRAGMENT.to_owned()),
            Proposal::FinishCaRotation => Some(
                "Pods that started before the new CAs were trusted will lose access to the \
                 Kubernetes API."
                    .to_owned(),
            ),
        };
        question.filter(|_| !yes).map_or(Ok(true), |it| agreed(&it))
    })
}

/// Whether somebody at the terminal agrees.
pub(super) fn agreed(what: &str) -> Result<bool> {
    if !io::stdin().is_terminal() {
        bail!("cannot ask for confirmation, because standard input is not a terminal: use --yes");
    }
    output::complain(&format!("{what} Continue? [y/N] "));
    io::stderr().flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
