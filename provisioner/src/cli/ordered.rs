//! The ordered cluster that stands in for `cluster.yaml` while `provisioner fleet run` runs a command.

use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Result, bail};
use broker::driver::Target;

use crate::model::plan::Action;
use crate::operations::credentials::Revoked;
use crate::operations::{Plan, StateDirectory, Step};
use crate::service::advice;

/// A process runs one command, so it is set at most once.
pub(super) static ORDERED: OnceLock<Ordered> = OnceLock::new();

pub(super) struct Ordered {
    pub(super) target: Target,
    pub(super) ssh_config: Option<PathBuf>,
    pub(super) state: StateDirectory,
    /// The credentials of its deleted bindings.
    pub(super) revoked: Revoked,
}

impl Ordered {
    /// Rejects a plan that resizes or removes a host: only the broker may.
    pub(super) fn check(&self, plan: &Plan) -> Result<()> {
        let is_brokers = |step: &&Step| {
            matches!(step.action, Action::Resize)
                || step.is_destructive() && !self.target.hosts.contains_key(&step.host)
        };
        match plan.steps.iter().find(is_brokers) {
            Some(Step { host, what, .. }) => {
                bail!("the broker has a pending step ({host}: {what}): try again when it is done")
            }
            None => Ok(()),
        }
    }
}

/// A message, with the commands that work for the cluster at hand.
pub(super) fn advice(text: &str) -> String {
    match ORDERED.get() {
        Some(ordered) => advice::for_ordered(&ordered.target.name, text),
        None => super::platform::advice(text),
    }
}
