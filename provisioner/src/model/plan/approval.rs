//! When `apply` has to ask. It plans again after each round, and a later plan may hold steps that nobody has seen.

use std::collections::BTreeSet;

use super::{Plan, Step};

/// The destructive steps that the user was shown; `None` before the first question.
#[derive(Debug, Default)]
pub(crate) struct Approval(Option<BTreeSet<(String, String, Option<String>)>>);

impl Approval {
    /// For a command that was approved without a plan.
    #[must_use]
    pub(crate) fn of_harmless_steps() -> Self {
        Self(Some(BTreeSet::new()))
    }

    /// What to say before asking for approval of this plan; `None`: earlier approval covers it.
    pub(crate) fn question(&mut self, plan: &Plan) -> Option<&'static str> {
        let is_first = self.0.is_none();
        let shown = self.0.get_or_insert_default();
        let before = shown.len();
        let destructive = plan.steps.iter().filter(|it| it.is_destructive());
        shown.extend(
            destructive.map(|it: &Step| (it.host.clone(), it.what.clone(), it.interrupts.clone())),
        );
        match is_first {
            true => Some(""),
            false => (shown.len() > before)
                .then_some("This plan has destructive steps that you have not approved."),
        }
    }
}

#[cfg(test)]
mod tests {
    use config::roles::Role;

    use super::*;
    use crate::model::plan::{Action, Phase};

    fn plan(resets: &[&str]) -> Plan {
        let reset = |host: &&str| {
            Step::new(
                Phase::HostRemoval,
                host,
                "reset",
                "",
                Action::Reset(Role::Worker),
            )
        };
        let restart = Step::new(
            Phase::Network,
            "m1",
            "restart",
            "",
            Action::Restart("flanneld.service"),
        );
        Plan {
            steps: resets.iter().map(reset).chain([restart]).collect(),
            ..Plan::default()
        }
    }

    #[test]
    fn only_an_unseen_destructive_step_needs_another_approval() {
        let mut approval = Approval::default();
        let rounds = [&["w1"][..], &[], &["w1"], &["w1", "w2"], &["w2"]];
        let asks = rounds.map(|it| approval.question(&plan(it)).is_some());
        assert_eq!(asks, [true, false, false, true, false]);

        let mut approval = Approval::of_harmless_steps();
        let asks = [&[][..], &["w1"]].map(|it| approval.question(&plan(it)).is_some());
        assert_eq!(asks, [false, true]);
    }
}
