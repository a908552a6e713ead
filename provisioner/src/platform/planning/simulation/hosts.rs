//! The simulated hosts, etcd, pool and clusters: their state, and what they report.
//!
//! A CA is a number, and the "digest" of a shared key's file is the list of its CAs. A unit keeps the files that it was started
//! with, as etcd keeps its CAs, whereas certificates are read for each connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agent::component::{Authority, Component, Content, Shared};
use agent::facts::{CommandFact, Facts, FileFact};
use agent::layout;
use serde_json::json;

use crate::model::plan::{Change, Known, difference};
use crate::model::render::etcd::{self, WAL};
use crate::model::state::records;
use crate::platform::model::{ROUTER_UNIT, Record, Source};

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
    pub is_paused: bool,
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
    pub is_etcd_damaged: bool,
    pub etcd_restarts: u32,
}

#[derive(Clone)]
pub(super) struct Member {
    pub id: u64,
    pub host: String,
    pub is_learner: bool,
    pub has_started: bool,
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

pub(super) fn ca_path(authority: Authority) -> &'static str {
    layout::shared(Shared::AuthorityCertificate(authority))
}

pub(super) fn text_file(text: &str) -> FileFact {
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

    pub(super) fn runs_etcd(&self) -> bool {
        self.is_up && self.facts.is_active(etcd::UNIT)
    }

    fn trusts_peer(&self, other: &Self) -> bool {
        let trusted = cas_in(self.loaded[etcd::UNIT].get(ca_path(Authority::Etcd)));
        trusted.contains(&other.signers[PEER_CERTIFICATE])
    }

    pub(super) fn stop(&mut self, unit: &str) {
        self.facts.units.remove(unit);
        self.loaded.remove(unit);
    }

    pub(super) fn set_etcd_data_aside(&mut self) {
        self.stop(etcd::UNIT);
        self.facts.files.remove(WAL);
        (self.is_etcd_damaged, self.etcd_restarts) = (false, 0);
    }

    pub(super) fn write(&mut self, component: &Component, change: &Change, known: &Known) {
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

    pub(super) fn has_quorum_on(&self, name: &str) -> bool {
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

    /// No member is cut off from the others, and the clusters trust every router, except on hosts that were left out.
    pub(super) fn assert_connected(&self) {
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
