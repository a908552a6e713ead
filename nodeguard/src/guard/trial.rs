//! Confirmation and rollback of a change that can cut SSH access.

use super::{Guard, Refused};
use crate::deadline::Deadline;
use crate::policy::Policy;
use crate::status::{Confirmation, ROLLED_BACK};

impl Guard {
    /// Loads the files and makes a pending change final.
    ///
    /// # Errors
    /// If the files are rejected, or the change was rolled back, was not yet active, or cannot be saved.
    pub fn confirm(&mut self) -> Result<(), Refused> {
        let refuse = |reason: &str| Err(Refused(vec![reason.to_owned()]));
        let tried = self.policy.pending().cloned();
        self.reload(false)?;
        let mut policy = self.policy.clone();
        let Some(inbound) = &mut policy.inbound else {
            return Ok(());
        };
        match Confirmation::of(inbound) {
            Confirmation::Confirmed => return Ok(()),
            Confirmation::RolledBack => return refuse(ROLLED_BACK),
            // The caller connected under the previous rules, which proves nothing about these.
            Confirmation::Pending if tried.as_ref() != Some(&inbound.access) => {
                return refuse(
                    "the change has only now taken effect: run `nodeguard confirm` again over a new SSH connection",
                );
            }
            Confirmation::Pending => inbound.trial = None,
        }
        if let Err(error) = self.store.save(&policy) {
            return refuse(&format!("cannot save the confirmation: {error}"));
        }
        (self.policy, self.not_stored) = (policy, None);
        tracing::info!("change confirmed");
        Ok(())
    }

    /// Rolls back a pending change whose time is up. After a failure, the next call tries again.
    pub fn roll_back_if_due(&mut self) {
        if self.policy.pending().is_none() || !self.deadline.has_passed() {
            return;
        }
        match self.apply(self.policy.clone().rolled_back()) {
            Ok(()) => {
                tracing::error!("{ROLLED_BACK}");
                self.save();
            }
            Err(error) => tracing::error!(%error, "cannot roll back the unconfirmed change"),
        }
    }

    /// Adds the state of confirmation to the policy from the files, and starts the timer of a new trial.
    pub(super) fn with_trial(&mut self, mut policy: Policy, retry: bool) -> Policy {
        let timeout = self
            .config
            .inbound
            .as_ref()
            .and_then(|it| it.confirm_within);
        let (Some(inbound), Some(timeout)) = (&mut policy.inbound, timeout) else {
            return policy;
        };
        inbound.require_confirmation(self.policy.inbound.as_ref(), retry);
        if policy.pending().is_some() && policy.pending() != self.policy.pending() {
            tracing::warn!(
                ?timeout,
                "the change will be rolled back unless `nodeguard confirm` runs"
            );
            self.deadline = Deadline::after(timeout);
            if let Err(error) = self.deadline.save(&self.config.runtime) {
                tracing::warn!(%error, "cannot save the deadline: a restart will roll the change back");
            }
        }
        policy
    }
}
