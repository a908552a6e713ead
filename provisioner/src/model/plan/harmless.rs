//! The steps of a plan that can run while its destructive ones wait.

use std::collections::BTreeSet;

use super::action::{EtcdChange, NodeChange};
use super::{Action, Phase, Plan, Step};

impl Plan {
    /// Whether any step [is destructive](Step::is_destructive).
    #[must_use]
    pub fn is_destructive(&self) -> bool {
        self.steps.iter().any(Step::is_destructive)
    }

    /// The steps that are not destructive, and neither prepare nor follow from one that is.
    #[must_use]
    pub fn harmless_part(&self) -> Self {
        let mut part = self.clone();
        if self.is_destructive() {
            // An upgrade that has yet to change the masters waits as a whole.
            let is_upgrade = self.steps.iter().any(upgrades_master);
            let mut waiting = Waiting::default();
            part.steps.retain(|it| !is_upgrade && !waiting.includes(it));
        }
        part
    }
}

fn upgrades_master(step: &Step) -> bool {
    matches!(&step.action, Action::Component(it, change) if ["etcd", "kube-apiserver"].contains(&it.name) && !change.replaced.is_empty())
}

/// What waits because of the steps so far.
#[derive(Default)]
struct Waiting {
    hosts: BTreeSet<String>,
    etcd: bool,
    add_ons: bool,
}

impl Waiting {
    fn includes(&mut self, step: &Step) -> bool {
        if step.phase_id.takes_hosts_away() {
            return true;
        }
        let waits = match &step.action {
            // The snapshot belongs right before its change.
            Action::Etcd(EtcdChange::Keep) => true,
            // With a failed member, none may restart and none can join.
            Action::Etcd(EtcdChange::Leave { .. }) => {
                self.etcd = true;
                true
            }
            Action::Etcd(EtcdChange::Join | EtcdChange::Promote) if self.etcd => {
                self.hosts.insert(step.host.clone());
                true
            }
            // The worker gets the add-ons' new images after its drain.
            Action::Node(NodeChange::Vacate) => {
                self.hosts.insert(step.host.clone());
                self.add_ons = true;
                true
            }
            Action::Manifest(_)
            | Action::RemoveManifest(_)
            | Action::Ingress(_)
            | Action::Addon(..) => {
                self.add_ons |= step.is_destructive();
                self.add_ons
            }
            // A changed route may need the changed ingress.
            Action::Component(_, change) if step.phase_id == Phase::Registry => {
                self.add_ons && !change.installs && !change.write.is_empty()
            }
            _ => step.is_destructive() || self.etcd && step.phase_id == Phase::Etcd,
        };
        waits || self.hosts.contains(&step.host)
    }
}
