//! The steps that replace secrets. They follow from the record, so any `apply` finishes an interrupted rotation.

use super::{Change, Phase, Planner, pool};
use crate::platform::model::Rotation;

/// An ACME key must decrypt until every certificate has been renewed.
const MAX_ACME_KEYS: usize = 8;

impl Planner<'_> {
    /// Runs when all routers accept the new token and the new ACME key, and all brokers have that token.
    pub(super) fn retire_secrets(&mut self) {
        let before = self.platform().record;
        self.record(Phase::Secrets, |it| {
            it.rotation.former_tokens.clear();
            if let Some(next) = it.rotation.next_acme_key.take() {
                let keys = std::iter::once(&*next).chain(it.acme_key.lines());
                it.acme_key = Vec::from_iter(keys.take(MAX_ACME_KEYS)).join("\n");
            }
        });
        if self.platform().record != before {
            self.routers();
        }
    }

    pub(super) fn switch_ssh_key(&mut self) {
        let Some(next) = self.platform().record.rotation.next_ssh_key else {
            return;
        };
        self.change_keys(
            Phase::Secrets,
            "add the new SSH key to the pool's hosts",
            next.public,
            Vec::new(),
        );
        self.use_next_ssh_key();
    }

    pub(super) fn use_next_ssh_key(&mut self) {
        let Some(next) = self.platform().record.rotation.next_ssh_key else {
            return;
        };
        self.record(Phase::Secrets, |it| {
            let (rotation, old) = (&mut it.rotation, it.ssh_key.replace(next));
            rotation.former_ssh_keys.splice(0..0, old);
            rotation
                .former_ssh_keys
                .truncate(Rotation::MAX_FORMER_SSH_KEYS);
            (rotation.next_ssh_key, rotation.is_revoking_ssh_keys) = (None, true);
        });
        self.ssh_keys();
    }

    pub(super) fn revoke_ssh_keys(&mut self) {
        let record = self.platform().record;
        let Some(current) = record
            .ssh_key
            .filter(|_| record.rotation.is_revoking_ssh_keys)
        else {
            return;
        };
        let former = record
            .rotation
            .former_ssh_keys
            .into_iter()
            .map(|it| it.public);
        self.change_keys(
            Phase::Cleanup,
            "remove the old SSH key from the pool's hosts",
            current.public,
            former.collect(),
        );
        self.record(Phase::Cleanup, |it| {
            it.rotation.is_revoking_ssh_keys = false
        });
    }

    fn change_keys(&mut self, phase: Phase, what: &str, add: String, remove: Vec<String>) {
        let platform = self.platform();
        let mut hosts = pool::with_logins(&platform.source.spec, &platform.record);
        hosts.retain(|(host, _)| host.ssh.key.is_none());
        let logins = pool::logins_by_name(&hosts);
        self.step(
            phase,
            what,
            "the broker's key is being replaced",
            Change::AuthorizedKeys {
                logins,
                add,
                remove,
            },
        );
    }
}
