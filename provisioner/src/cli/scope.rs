//! What a command acts on, and what the broker adds for an ordered cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail};
use broker::driver;

use crate::model::plan::Action;
use crate::operations::credentials::Revoked;
use crate::operations::{Plan, StateDirectory, Step, Target};

/// A [`Target`], with what the command line needs to reach it.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    Cluster,
    Ordered(&'a Ordered),
    Platform,
}

impl<'a> Scope<'a> {
    pub(super) fn target(self) -> Target {
        match self {
            Self::Cluster => Target::Cluster,
            Self::Ordered(ordered) => Target::Ordered(ordered.target.name.clone()),
            Self::Platform => Target::Platform,
        }
    }

    pub(super) fn ordered(self) -> Option<&'a Ordered> {
        match self {
            Self::Ordered(ordered) => Some(ordered),
            Self::Cluster | Self::Platform => None,
        }
    }
}

/// Stands in for `cluster.yaml` in `provisioner fleet run`.
pub(crate) struct Ordered {
    pub(super) target: driver::Target,
    pub(super) ssh_config: Option<PathBuf>,
    pub(super) state: StateDirectory,
    /// The credentials of its deleted bindings.
    pub(super) revoked: Revoked,
    /// The IDs of its bindings, by their credentials' names.
    pub(super) bindings: BTreeMap<String, String>,
    pub(super) generation: u64,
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
