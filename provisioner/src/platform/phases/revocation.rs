//! The steps that make replaced secrets useless outside the hosts that got new ones: on hosts that missed the rotation, in service
//! bindings, and at the clusters' ingresses.

use agent::call::{Call, EtcdRead};
use agent::component::Authority;
use anyhow::{Result, anyhow};
use config::platform::secrets_serial;

use super::{Change, Phase, Planner};
use crate::host::site::Site;
use crate::model::plan::action::EtcdChange;
use crate::model::plan::{Action, Step, View};
use crate::model::render::{at, authority};
use crate::platform::model::{CaStage, OPERATOR_TOKEN, REGISTRY_PORT};

/// [`secrets_serial::KEY`] in the route registry's store and in the broker's. Each is also the name of its query.
const SERIAL_KEYS: [&str; 2] = [
    "/gatehouse/meta/secrets-serial",
    "/gatehouse-broker/meta/secrets-serial",
];

pub(super) fn queries() -> impl Iterator<Item = (String, Call)> {
    let query = |key: &str| (key.to_owned(), Call::Etcd(EtcdRead::Value(key.to_owned())));
    SERIAL_KEYS.into_iter().map(query)
}

/// The serial of the secrets in each store. It is zero if the store has none, or if no member responds.
pub(crate) fn stored_secrets_serials(view: &View<'_>) -> [u64; 2] {
    SERIAL_KEYS.map(|key| {
        let value = view.masters().find_map(|seen| seen.facts.answer(key));
        value
            .and_then(|text| secrets_serial::parse(text.as_bytes()))
            .unwrap_or(0)
    })
}

impl Planner<'_> {
    /// Runs when every reachable router and broker has the new secrets. Any other stops accepting logins once it reads the store.
    pub(super) fn outdate_absent_hosts(&mut self) {
        let platform = self.platform();
        let serial = platform.record.secrets_serial;
        if !platform.has_etcd {
            return;
        }
        let stores = ["the route registry", "the broker's store"];
        let stored = stored_secrets_serials(&self.view);
        for ((key, store), stored) in SERIAL_KEYS.into_iter().zip(stores).zip(stored) {
            if stored < serial {
                let what = format!("record the new secrets in {store}");
                let reason = "a host that has missed the rotation must accept no login";
                let value = serial.to_string();
                let action = Action::Etcd(EtcdChange::Put { key, value });
                let host = &platform.broker.name;
                self.plan
                    .steps
                    .push(Step::new(Phase::Secrets, host, what, reason, action));
            }
        }
    }

    pub(super) fn bindings(&mut self) {
        let record = self.platform().record;
        if record.rotation.accounts_to_unbind.is_empty() {
            return;
        }
        self.record(Phase::Secrets, |it| it.rotation.has_tried_unbinding = true);
        // The broker has forgotten an account only if that had no cluster.
        let is_known = |account: &&String| {
            record.passwords.contains_key(*account) || record.former_accounts.contains(*account)
        };
        for account in record.rotation.accounts_to_unbind.iter().filter(is_known) {
            let what = format!("revoke the bindings of {account}");
            let reason = "they were made with its old password";
            self.step(
                Phase::Secrets,
                &what,
                reason,
                Change::Unbind(account.clone()),
            );
            if let Some(step) = self.plan.steps.last_mut() {
                step.interrupts = Some("all that uses their kubeconfigs".to_owned());
            }
        }
        self.record(Phase::Secrets, |it| {
            it.rotation.accounts_to_unbind.clear();
            it.rotation.has_tried_unbinding = false;
        });
    }

    /// The new secret is in the store, so it is generated only when etcd has stopped trusting the old CA.
    pub(super) fn client_ca(&mut self) {
        let platform = self.platform();
        let record = &platform.record;
        let is_last_stage = matches!(record.rotation.ca_stages[..], [] | [CaStage::RemoveOld]);
        if !record.rotation.is_client_ca_pending || !is_last_stage || record.is_restoring {
            return;
        }
        let routers = platform.source.spec.routers.iter();
        let registries = routers
            .filter(|host| !record.absent.contains(&host.name))
            .map(|host| format!("https://{}", at(host.address, REGISTRY_PORT)));
        let change = Change::RotateClientCa(registries.collect());
        let what = "replace the routers' client CAs";
        self.step(Phase::Secrets, what, "the CAs are being replaced", change);
        self.record(Phase::Secrets, |it| {
            it.rotation.is_client_ca_pending = false;
            it.rotation.ca_serial += 1;
        });
        self.update_brokers();
    }
}

pub(super) fn rotate_client_ca(site: &Site<'_>, host: &str, registries: &[String]) -> Result<()> {
    let mut result = Err(anyhow!("the platform has no reachable router"));
    for registry in registries {
        let command = ["/usr/local/bin/router", "registry", "client-ca", "rotate"];
        let ca = authority(Authority::Cluster);
        let connection = [
            "--registry",
            registry,
            "--ca",
            ca,
            "--token-file",
            OPERATOR_TOKEN,
        ];
        result = site
            .run(host, &[&command[..], &connection].concat(), "")
            .map(drop);
        if result.is_ok() {
            break;
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_serial_is_written_where_routers_and_brokers_read_it() {
        let keys = ["/gatehouse/", "/gatehouse-broker/"]
            .map(|prefix| format!("{prefix}{}", secrets_serial::KEY));
        assert_eq!(keys, SERIAL_KEYS);
    }
}
