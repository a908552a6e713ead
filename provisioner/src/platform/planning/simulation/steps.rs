//! What each step of a plan does in the simulation.

use agent::component::{Authority, Component};
use agent::edge::KNOWN_HOSTS;
use agent::facts::FileFact;
use agent::layout;

use super::hosts::{Clusters, Host, Member, World, ca_path, cas_in, text_file};
use crate::model::bundle::MANIFEST;
use crate::model::plan::action::{EtcdChange, PlatformChange};
use crate::model::plan::{Action, Change, Known, Step};
use crate::model::render::etcd::{self, MEMBER, SEALED, WAL};
use crate::platform::model::broker::PLANS;
use crate::platform::model::{BROKER_UNIT, ROUTER_UNIT};
use crate::platform::phases::BROKER_DATA;

impl World {
    /// Writes a component's files, and stops before its unit is restarted.
    pub(super) fn begin(&mut self, step: &Step, known: &Known) -> bool {
        let Action::Component(component, change) = &step.action else {
            return false;
        };
        let host = self.hosts.get_mut(&step.host).unwrap();
        let units = host.facts.units.clone();
        let change = Change {
            remove: Vec::new(),
            ..change.clone()
        };
        host.write(component, &change, known);
        host.facts.units = units;
        host.facts
            .files
            .insert(layout::unfinished(component.name), text_file(""));
        true
    }

    pub(super) fn take(&mut self, step: &Step, known: &Known) {
        let name = &step.host;
        match &step.action {
            Action::Component(component, change) => self.install(name, component, change, known),
            Action::Send(items) => {
                for item in items {
                    let path = layout::item(&known.items[item]);
                    self.host(name).facts.files.insert(path, text_file(""));
                }
            }
            Action::Stop(unit) => self.host(name).stop(unit),
            Action::Etcd(change) => self.change_etcd(name, change),
            Action::Platform(change) => self.change_platform(name, change),
            Action::ConfirmGuard => {}
            _ => panic!("the simulation lacks the step {:?}", step.what),
        }
        self.assert_connected();
    }

    fn host(&mut self, name: &str) -> &mut Host {
        self.hosts.get_mut(name).unwrap()
    }

    fn install(&mut self, name: &str, component: &Component, change: &Change, known: &Known) {
        let host = self.host(name);
        let was_active = component
            .unit
            .is_some_and(|unit| host.facts.is_active(unit));
        host.write(component, change, known);
        // A router loads its files by its command.
        let Some(unit) = component
            .unit
            .filter(|unit| change.restart || !was_active || *unit == ROUTER_UNIT)
        else {
            return;
        };
        let read_once = component
            .files
            .iter()
            .filter(|file| !file.live || unit == ROUTER_UNIT);
        let loaded =
            read_once.map(|file| (file.path.clone(), host.facts.files[&file.path].clone()));
        host.loaded.insert(unit, loaded.collect());
        if unit == BROKER_UNIT {
            host.texts.insert(BROKER_DATA.to_owned(), String::new());
            // A broker rolls changed settings out by itself, perhaps at once.
            self.roll_out(name);
        } else if unit == etcd::UNIT {
            assert!(
                !host.is_etcd_damaged,
                "the damaged member on {name} cannot start"
            );
            host.facts
                .files
                .insert(WAL.to_owned(), FileFact::Folder { empty: false });
            let member = self.members.iter_mut().find(|member| member.host == name);
            member.expect("only a member starts").has_started = true;
        }
    }

    fn roll_out(&mut self, broker: &str) {
        let host = &self.hosts[broker];
        if host.texts[PLANS] != self.clusters.plans {
            self.clusters = Clusters {
                plans: host.texts[PLANS].clone(),
                cas: host.cas(),
                client_ca: self.client_ca,
            };
        }
    }

    fn change_etcd(&mut self, name: &str, change: &EtcdChange) {
        let has_quorum = self.hosts.keys().any(|host| self.has_quorum_on(host));
        let is_local = matches!(
            change,
            EtcdChange::Begin
                | EtcdChange::Seal
                | EtcdChange::ReadKeys
                | EtcdChange::SetAside
                | EtcdChange::Rebuild
        );
        assert!(
            has_quorum || is_local,
            "{change:?} on {name} needs a quorum"
        );
        self.now += 1;
        let member = Member {
            id: self.now.unsigned_abs(),
            host: name.to_owned(),
            is_learner: matches!(change, EtcdChange::Join),
            has_started: false,
        };
        match change {
            EtcdChange::Begin | EtcdChange::Join => {
                self.members
                    .retain(|other| member.is_learner || other.host != name);
                self.members.push(member);
                self.host(name).set_etcd_data_aside();
                self.host(name)
                    .facts
                    .files
                    .insert(MEMBER.to_owned(), text_file("first start"));
            }
            EtcdChange::Seal => drop(
                self.host(name)
                    .facts
                    .files
                    .insert(MEMBER.to_owned(), text_file(SEALED)),
            ),
            EtcdChange::Promote => self
                .members
                .iter_mut()
                .for_each(|other| other.is_learner &= other.host != name),
            EtcdChange::Leave { id, .. } => self.members.retain(|other| other.id != *id),
            EtcdChange::Rebuild => {
                assert!(!has_quorum, "etcd is rebuilt although it has a quorum");
                self.members.retain(|other| other.host == name);
            }
            EtcdChange::SetAside => self.host(name).set_etcd_data_aside(),
            EtcdChange::TryStart => {
                assert!(self.host(name).is_etcd_damaged);
                self.host(name).etcd_restarts = 2;
            }
            EtcdChange::Accounts => drop(self.store.insert(
                "etcd-accounts".to_owned(),
                crate::phases::etcd::ACCOUNTS.to_owned(),
            )),
            EtcdChange::Put { key, value } => {
                drop(self.store.insert((*key).to_owned(), value.clone()))
            }
            EtcdChange::Settle | EtcdChange::Wake | EtcdChange::ReadKeys => {}
            _ => panic!("the simulation lacks {change:?}"),
        }
    }

    fn change_platform(&mut self, name: &str, change: &PlatformChange) {
        match change {
            PlatformChange::Bundle(_, directory) => {
                self.host(name)
                    .facts
                    .files
                    .insert(format!("{directory}/{MANIFEST}"), text_file(""));
            }
            PlatformChange::KnownHosts(text) => drop(
                self.host(name)
                    .texts
                    .insert(KNOWN_HOSTS.to_owned(), text.clone()),
            ),
            PlatformChange::Enrol {
                target,
                brokers,
                key,
                ..
            } => {
                self.pool_keys.insert(key.clone());
                for broker in brokers {
                    let known = self
                        .host(broker)
                        .texts
                        .entry(KNOWN_HOSTS.to_owned())
                        .or_default();
                    *known += &format!("{} key\n", target.address);
                }
            }
            PlatformChange::AuthorizedKeys { add, remove, .. } => {
                self.pool_keys.retain(|key| !remove.contains(key));
                self.pool_keys.insert(add.clone());
            }
            PlatformChange::RegainHosts {
                key, is_exclusive, ..
            } => {
                self.pool_keys.retain(|_| !is_exclusive);
                self.pool_keys.insert(key.clone());
            }
            PlatformChange::AddRouterUser => drop(self.store.insert(
                "router-roles".to_owned(),
                "Roles: gatehouse-router".to_owned(),
            )),
            PlatformChange::Unbind(account) => drop(self.bindings.remove(account)),
            PlatformChange::RotateClientCa(_) => {
                let is_present = |name: &String| {
                    self.hosts[name]
                        .record()
                        .is_some_and(|it| !it.absent.contains(name))
                };
                for (name, host) in self
                    .hosts
                    .iter()
                    .filter(|(name, host)| host.runs_etcd() && is_present(name))
                {
                    let trusted = cas_in(host.loaded[etcd::UNIT].get(ca_path(Authority::Etcd)));
                    assert_eq!(
                        trusted.len(),
                        1,
                        "an old certificate can read the new secret on {name}"
                    );
                }
                self.client_ca += 1;
            }
            PlatformChange::RollOut { is_restored, .. } => {
                assert!(
                    *is_restored || !self.is_paused,
                    "the pause holds the rollout up"
                );
                self.roll_out(name);
            }
            PlatformChange::Unpack(_)
            | PlatformChange::RestoreRegistry
            | PlatformChange::RestoreBroker { .. }
            | PlatformChange::AdoptClusters { .. }
            | PlatformChange::AcceptStore
            | PlatformChange::AskHosts(_) => {
                self.is_paused = true;
                assert!(
                    !self.hosts[name].facts.is_active(BROKER_UNIT),
                    "a running broker's data is replaced"
                );
            }
            PlatformChange::DisablePasswords(_) => {}
            _ => panic!("the simulation lacks {change:?}"),
        }
    }
}
