//! An operator and tenants who run the commands that `fleet status` and the notices name.

use super::world::{State, World};
use crate::decisions::commands::Command;
use crate::decisions::orders::Change;
use crate::fleet::Summary;
use crate::model::record::{Phase, RolloutState, Subject};

impl World {
    /// Does what the reports tell the operator and the tenants to do.
    pub(super) fn follow_advice(&mut self) {
        let fleet = self.fleet();
        if fleet.paused || fleet.outage {
            self.controls.set_paused(false);
        }
        for summary in fleet.clusters {
            let cluster = self.records[&summary.name].clone();
            if cluster.is_paused || advises(&summary, &format!("resume {}`", cluster.name)) {
                self.command(&cluster.name, &Command::Resume);
            }
            self.follow_advice_on_data(&summary);
            // A fleet upgrade leaves out unhealthy clusters, even if their release is the cause.
            if cluster.release.version.patch % 2 == 1 {
                self.request(
                    (*self.records[&cluster.name]).clone(),
                    &Change {
                        upgrades: true,
                        ..Change::default()
                    },
                );
            }
        }
        for subject in Subject::ALL {
            match self.rollouts[subject as usize]
                .as_ref()
                .map(|it| (&it.state, &it.release))
            {
                Some((RolloutState::Running, release)) if release == self.plans.latest() => {}
                Some((RolloutState::Running | RolloutState::Done, _))
                    if subject != Subject::Release => {}
                _ => self.start_rollout(subject),
            }
        }
    }

    /// Follows the advice about one cluster's data while the faults last, when waiting would often have been enough.
    pub(super) fn act_on_advice(&mut self) -> Option<()> {
        let summary = self.pick(self.fleet().clusters)?;
        (!self.is_killed).then(|| self.follow_advice_on_data(&summary))
    }

    /// An operator's command that is advised accepts no loss, so it must cause none.
    fn follow_advice_on_data(&mut self, summary: &Summary) {
        let (name, cluster) = (&summary.name, self.records[&summary.name].clone());
        let machines = Vec::from_iter(self.machines_of(name).cloned());
        for machine in machines {
            let node = machine.node.clone();
            let is_advised = |option: &str| advises(summary, &format!("{node} --{option}`"));
            let command = if is_advised("disk-lost") && machine.state == State::Broken {
                Command::ReplaceLost(node)
            } else if is_advised("cancel") {
                Command::CancelReplace(node)
            } else if advises(summary, &format!("the data disk of {node} cannot be moved"))
                && !self.is_disk_in_use(&cluster.key_named(&node))
            {
                self.machines
                    .entry(machine.key())
                    .and_modify(|it| it.is_written_off = true);
                Command::Replace {
                    node,
                    accept_data_loss: true,
                }
            } else if is_advised("accept-data-loss") {
                Command::Replace {
                    node,
                    accept_data_loss: true,
                }
            } else {
                continue;
            };
            self.command(name, &command);
        }
        for notice in &summary.notices {
            if let Some((_, claims)) = notice.split_once("--set accept_data_loss=")
                && self.below(2) == 0
            {
                let mut change = Change::default();
                let claims = claims.trim_end_matches('`').split(',');
                change.parameters.accept_data_loss = claims.map(str::to_owned).collect();
                self.request((*self.records[name]).clone(), &change);
            }
        }
        if advises(summary, "--skip-backup`") && self.below(3) == 0 {
            self.delete_without_backup(name);
        }
        let is_due = match cluster.phase {
            Phase::Deleted => self.sites[name].awaits_undelete,
            Phase::Failed => advises(summary, "fleet undelete"),
            _ => false,
        };
        if is_due {
            let is_hopeless = cluster.backups.is_empty();
            self.command(name, &Command::Undelete(None));
            self.site(name).awaits_undelete &= !is_hopeless;
        }
    }
}

fn advises(summary: &Summary, text: &str) -> bool {
    summary.problems.iter().any(|it| it.message.contains(text))
}
