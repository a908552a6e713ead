//! The simulated hosts, etcd, pool and clusters: what a step does to them, and what they report.
//!
//! A CA is a number, and the "digest" of a shared key's file is the list of its CAs. A unit keeps the files that it was started
//! with, as etcd keeps its CAs, whereas certificates are read for each connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agent::component::{Authority, Component, Content, Shared};
use agent::edge::KNOWN_HOSTS;
use agent::facts::{CommandFact, Facts, FileFact};
use agent::layout;
use serde_json::json;

use crate::model::bundle::MANIFEST;
use crate::model::plan::action::{EtcdChange, PlatformChange};
use crate::model::plan::{Action, Change, Known, Step, difference};
use crate::model::render::etcd::{self, MEMBER, SEALED, WAL};
use crate::model::render::platform::broker::PLANS;
use crate::model::render::platform::{BROKER_UNIT, ROUTER_UNIT, Record, Source};
use crate::model::state::records;
use crate::phases::platform::BROKER_DATA;

const PEER_CERTIFICATE: &str = "/etc/etcd/pki/peer";
const REGISTRY_CERTIFICATE: &str = "/etc/gatehouse/pki/registry";

#[derive(Clone)]
pub(super) struct World {
    pub source: Arc<Source>,
    /// Changes the digest of every binary.
    pub release: u32,
    pub hosts: BTreeMap<String, Host>,
    pub members: Vec<Member>,
    /// What is in etcd, by the name of the query that reads it.
    pub store: BTreeMap<String, String>,
    pub newest_ca: u32,
    pub client_ca: u32,
    pub clusters: Clusters,
    /// The broker's keys in the pool's `authorized_keys`.
    pub pool_keys: BTreeSet<String>,
    /// The accounts that have service bindings.
    pub bindings: BTreeSet<String>,
    /// Whether a restore has paused the fleet.
    is_paused: bool,
    pub now: i64,
    pub last_step: String,
}

#[derive(Clone, Default)]
pub(super) struct Host {
    pub is_up: bool,
    pub facts: Facts,
    /// By path, or by the name of the query that reads them.
    pub texts: BTreeMap<String, String>,
    /// For each unit, the files that it has read when it started.
    pub loaded: BTreeMap<&'static str, BTreeMap<String, FileFact>>,
    /// The CA of each certificate.
    signers: BTreeMap<String, u32>,
    is_etcd_damaged: bool,
    etcd_restarts: u32,
}

#[derive(Clone)]
pub(super) struct Member {
    pub id: u64,
    pub host: String,
    pub is_learner: bool,
    has_started: bool,
}

/// What the last rollout has given the clusters.
#[derive(Clone, Default)]
pub(super) struct Clusters {
    pub plans: String,
    pub cas: Vec<u32>,
    pub client_ca: u32,
}

pub(super) fn cas_in(fact: Option<&FileFact>) -> Vec<u32> {
    match fact {
        Some(FileFact::File { sha256, .. }) => serde_json::from_str(sha256).unwrap(),
        _ => Vec::new(),
    }
}

fn ca_path(authority: Authority) -> &'static str {
    layout::shared(Shared::AuthorityCertificate(authority))
}

fn text_file(text: &str) -> FileFact {
    FileFact::File {
        sha256: agent::sha256::of(text),
        mode: 0o644,
        owner: "root".to_owned(),
    }
}

impl Host {
    pub(super) fn cas(&self) -> Vec<u32> {
        cas_in(self.facts.files.get(ca_path(Authority::Cluster)))
    }

    pub(super) fn record(&self) -> Option<Record> {
        Some(serde_json::from_str(self.texts.get(Record::PATH)?).unwrap())
    }

    fn runs_etcd(&self) -> bool {
        self.is_up && self.facts.is_active(etcd::UNIT)
    }

    fn trusts_peer(&self, other: &Self) -> bool {
        let trusted = cas_in(self.loaded[etcd::UNIT].get(ca_path(Authority::Etcd)));
        trusted.contains(&other.signers[PEER_CERTIFICATE])
    }

    fn stop(&mut self, unit: &str) {
        self.facts.units.remove(unit);
        self.loaded.remove(unit);
    }

    fn set_etcd_data_aside(&mut self) {
        self.stop(etcd::UNIT);
        self.facts.files.remove(WAL);
        (self.is_etcd_damaged, self.etcd_restarts) = (false, 0);
    }

    fn write(&mut self, component: &Component, change: &Change, known: &Known) {
        difference::make(component, change, known, &mut self.facts);
        for file in &change.write {
            if !self.facts.receipt.contains(&file.path) {
                self.facts.receipt.push(file.path.clone());
            }
            if let Content::Text(text) = &file.content {
                let is_host_list = file.path == records::path();
                let name = if is_host_list {
                    records::QUERY
                } else {
                    &file.path
                };
                self.texts.insert(name.to_owned(), text.clone());
            }
        }
        for path in &change.remove {
            self.facts.files.remove(path);
            self.texts.remove(path);
        }
        for certificate in &change.issue {
            let cas = &known.shared[&Shared::AuthorityCertificate(certificate.authority)];
            let cas: Vec<u32> = serde_json::from_str(cas).unwrap();
            self.signers.insert(certificate.stem.clone(), cas[0]);
        }
    }
}

impl World {
    pub(super) fn new(source: Arc<Source>) -> Self {
        Self {
            source,
            release: 1,
            hosts: BTreeMap::new(),
            members: Vec::new(),
            store: BTreeMap::new(),
            newest_ca: 0,
            client_ca: 0,
            clusters: Clusters::default(),
            pool_keys: BTreeSet::new(),
            bindings: BTreeSet::new(),
            is_paused: false,
            now: 1_800_000_000,
            last_step: String::new(),
        }
    }

    pub(super) fn after_loss_of_all_hosts(&self, source: Arc<Source>) -> Self {
        Self {
            source,
            hosts: BTreeMap::new(),
            members: Vec::new(),
            store: BTreeMap::new(),
            ..self.clone()
        }
    }

    pub(super) fn switch_off(&mut self, host: &str) {
        self.hosts.get_mut(host).unwrap().is_up = false;
    }

    /// A host that boots reads all its files again.
    pub(super) fn switch_on_all(&mut self) {
        for host in self.hosts.values_mut().filter(|host| !host.is_up) {
            host.is_up = true;
            for (path, fact) in host.loaded.values_mut().flatten() {
                *fact = host.facts.files[path].clone();
            }
        }
    }

    pub(super) fn damage_etcd(&mut self, host: &str) {
        let host = self.hosts.get_mut(host).unwrap();
        host.stop(etcd::UNIT);
        host.is_etcd_damaged = true;
    }

    /// The voters that a host's member reaches, with itself.
    fn reached_voters(&self, host: &Host) -> usize {
        let voters = self.members.iter().filter(|member| !member.is_learner);
        let peers = voters.filter_map(|member| self.hosts.get(&member.host));
        peers
            .filter(|peer| peer.runs_etcd() && peer.trusts_peer(host) && host.trusts_peer(peer))
            .count()
    }

    fn has_quorum_on(&self, name: &str) -> bool {
        let host = &self.hosts[name];
        let voters = Vec::from_iter(self.members.iter().filter(|member| !member.is_learner));
        let is_voter = voters.iter().any(|member| member.host == name);
        is_voter && host.runs_etcd() && 2 * self.reached_voters(host) > voters.len()
    }

    pub(super) fn facts_of(&self, name: &str) -> Facts {
        let host = &self.hosts[name];
        let mut facts = host.facts.clone();
        let mut answers = host.texts.clone();
        answers.insert("etcd-restarts".to_owned(), host.etcd_restarts.to_string());
        let cas = host.cas();
        facts
            .authorities
            .insert(Authority::Cluster, vec![i64::MAX; cas.len()]);
        for (stem, certificate) in &mut facts.certificates {
            let trusted = certificate
                .signed_by
                .map(|authority| cas_in(facts.files.get(ca_path(authority))));
            if trusted.is_none_or(|cas| cas.first() != host.signers.get(stem)) {
                certificate.signed_by = None;
            }
        }
        if self.has_quorum_on(name) {
            let members = self.members.iter().map(|member| {
                let address = format!("10.0.0.{}", &member.host[1..]);
                let name = if member.has_started { &member.host } else { "" };
                let peers = [format!("https://{address}:2380")];
                json!({"ID": member.id, "name": name, "peerURLs": peers, "clientURLs": [], "isLearner": member.is_learner})
            });
            let list = json!({"members": Vec::from_iter(members)});
            answers.insert("etcd-members".to_owned(), list.to_string());
            answers.extend(self.store.clone());
        }
        for (query, stdout) in answers {
            let stderr = String::new();
            facts.commands.insert(
                query,
                CommandFact {
                    status: Some(0),
                    stdout,
                    stderr,
                },
            );
        }
        facts
    }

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
            _ => panic!("the simulation lacks {change:?}"),
        }
    }

    /// No member is cut off from the others, and the clusters trust every router, except on hosts that were left out.
    fn assert_connected(&self) {
        let up = || self.hosts.iter().filter(|(_, host)| host.is_up);
        let Some(record) = up()
            .filter_map(|(_, host)| host.record())
            .max_by_key(|it| it.serial)
        else {
            return;
        };
        let present = || up().filter(|(name, _)| !record.absent.contains(*name));
        let members = || present().filter(|(_, host)| host.runs_etcd());
        for ((name, host), (peer_name, peer)) in
            members().flat_map(|one| members().map(move |other| (one, other)))
        {
            assert!(host.trusts_peer(peer), "etcd on {name} rejects {peer_name}");
        }
        if record.is_restoring || self.clusters.cas.is_empty() {
            return;
        }
        for (name, host) in present().filter(|(_, host)| host.facts.is_active(ROUTER_UNIT)) {
            let signer = host.signers[REGISTRY_CERTIFICATE];
            assert!(
                self.clusters.cas.contains(&signer),
                "the clusters reject the route registry on {name}"
            );
        }
    }
}
