//! The simulated hosts' guards and tunnels, as their files configure them.

use std::path::Path;

use agent::facts::Facts;
use agent::isolation::Stage;
use agent::layout;
use config::guard::GuardConfig;
use serde_json::json;

use super::{World, ended, ensure};
use crate::model::plan::action::WireGuardChange;
use crate::model::render::wireguard::{KEYS, Keys, PublicKey, Report, SETTINGS, Settings, UNIT};
use crate::model::render::{flannel, nodeguard};
use crate::model::state::isolation as queries;

fn key(host: &str) -> PublicKey {
    PublicKey([host[1..].parse().unwrap(); 32])
}

impl World {
    pub(crate) fn text(&self, host: &str, path: &str) -> Option<&String> {
        self.texts.get(&(host.to_owned(), path.to_owned()))
    }

    pub(crate) fn guard(&self, host: &str) -> GuardConfig {
        GuardConfig::parse(
            self.text(host, nodeguard::CONFIG).unwrap(),
            Path::new("/guard.yaml"),
        )
        .unwrap()
    }

    fn tunnel(&self, host: &str) -> Option<Settings> {
        serde_json::from_str(self.text(host, SETTINGS)?).ok()
    }

    fn are_connected(&self, one: &str, other: &str) -> bool {
        [(one, other), (other, one)]
            .into_iter()
            .all(|(host, peer)| {
                let keys = self
                    .text(host, KEYS)
                    .map(|it| serde_json::from_str::<Keys>(it).unwrap());
                self.tunnel(host)
                    .is_some_and(|it| it.peers.contains_key(peer))
                    && keys.is_some_and(|it| it.get(peer) == Some(&key(peer)))
            })
    }

    /// Whether packets travel encrypted; `None` if they are lost.
    pub(crate) fn is_encrypted(&self, from: &str, to: &str) -> Option<bool> {
        let accepted = self.guard(to).tunnel;
        match self.tunnel(from).is_some_and(|it| it.stage >= Stage::Send) {
            true => (accepted.is_some() && self.are_connected(from, to)).then_some(true),
            false => accepted.is_none_or(|it| !it.required).then_some(false),
        }
    }

    pub(super) fn report_isolation(&self, host: &str, facts: &mut Facts) {
        facts.setup.has_wireguard = self.has_wireguard;
        let units =
            [UNIT, flannel::UNIT, nodeguard::UNIT].map(|it| format!("{}/{it}", layout::UNITS));
        facts
            .receipt
            .extend(units.into_iter().filter(|it| facts.files.contains_key(it)));
        let mut answer = |query: &str, text| facts.commands.insert(query.to_owned(), ended(text));
        if self.runs(host, nodeguard::UNIT) {
            let inbound = self
                .guard(host)
                .inbound
                .map(|it| json!({"mode": it.mode, "confirmation": "confirmed"}));
            answer(
                queries::GUARD,
                json!({"health": "ok", "daemon": {"refused": []}, "inbound": inbound}).to_string(),
            );
        }
        for (query, path) in [
            (queries::KEYS, KEYS),
            (queries::PEERS, nodeguard::PEERS),
            (nodeguard::SSH_CLIENTS, nodeguard::SSH_CLIENTS),
        ] {
            if let Some(text) = self.text(host, path) {
                answer(query, text.clone());
            }
        }
        if let Some(Settings { stage, peers, .. }) =
            self.tunnel(host).filter(|_| self.runs(host, UNIT))
        {
            let connected = peers
                .into_keys()
                .filter(|it| self.are_connected(host, it))
                .collect();
            let report = Report {
                settings: String::new(),
                stage,
                public_key: key(host),
                connected,
                is_bypassed: false,
            };
            answer(queries::TUNNEL, json!(report).to_string());
        }
    }

    pub(super) fn change_tunnel(
        &mut self,
        host: &str,
        change: &WireGuardChange,
    ) -> Result<(), String> {
        match change {
            WireGuardChange::Keys { known, new } => {
                ensure(
                    new.iter().all(|it| self.runs(it, UNIT)),
                    "a host has no key yet",
                )?;
                let mut keys = known.clone();
                keys.extend(new.iter().map(|it| (it.clone(), key(it))));
                self.texts
                    .insert((host.to_owned(), KEYS.to_owned()), json!(keys).to_string());
            }
            WireGuardChange::Connect(peers) => ensure(
                peers.iter().all(|it| self.are_connected(host, it)),
                "no handshake",
            )?,
            WireGuardChange::Remove => {
                self.texts
                    .retain(|(it, path), _| it != host || !path.contains("wireguard"));
                self.files(host).retain(|it, _| !it.contains("wireguard"));
                self.hosts.get_mut(host).unwrap().units.remove(UNIT);
            }
        }
        Ok(())
    }
}
