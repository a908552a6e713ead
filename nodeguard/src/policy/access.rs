//! The settings that can lock an operator out, and the states of a change to them.

use config::guard::{InboundMode, SshAccess};
use config::net::IpRange;
use serde::{Deserialize, Serialize};

use super::inbound::Inbound;

/// The settings that decide who reaches SSH.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// In audit mode, every source does.
    pub mode: InboundMode,
    /// Otherwise these do.
    pub ssh: SshAccess,
}

/// An unconfirmed change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trial {
    /// It is active until the timeout.
    Pending {
        /// What a rollback restores.
        confirmed: Access,
    },
    /// It timed out.
    RolledBack {
        /// What the files ask for.
        rejected: Access,
    },
}

impl Access {
    /// Whether it may drop an SSH connection that `before` accepts.
    fn narrows(&self, before: &Self) -> bool {
        let keeps = |old: &IpRange| {
            let covers = |new: &IpRange| new.prefix() <= old.prefix() && new.overlaps(old);
            self.ssh.from.iter().any(covers)
        };
        self.mode == InboundMode::Enforce
            && (before.mode == InboundMode::Audit
                || !before.ssh.from.iter().all(keeps)
                || !before
                    .ssh
                    .ports
                    .iter()
                    .all(|it| self.ssh.ports.contains(it)))
    }
}

impl Inbound {
    /// Makes these settings from the files provisional if they narrow the last confirmed access.
    /// Settings that were rolled back stay so, unless `retry` is set.
    pub fn require_confirmation(&mut self, active: Option<&Self>, retry: bool) {
        let trial = active.and_then(|it| it.trial.as_ref());
        let confirmed = match (trial, active) {
            (Some(Trial::Pending { confirmed }), _) => confirmed.clone(),
            (_, Some(active)) => active.access.clone(),
            (_, None) => Access {
                mode: InboundMode::Audit,
                ssh: self.access.ssh.clone(),
            },
        };
        if self.access.narrows(&confirmed) {
            self.trial = Some(Trial::Pending { confirmed });
        }
        if !retry
            && matches!(trial, Some(Trial::RolledBack { rejected }) if *rejected == self.access)
        {
            self.roll_back();
        }
    }

    /// Undoes a pending change, if there is one.
    pub fn roll_back(&mut self) {
        if let Some(Trial::Pending { confirmed }) = &self.trial {
            let rejected = std::mem::replace(&mut self.access, confirmed.clone());
            self.trial = Some(Trial::RolledBack { rejected });
        }
    }
}
