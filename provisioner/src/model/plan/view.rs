//! Everything that a plan is made from.

use std::collections::{BTreeMap, BTreeSet};

use agent::component::{Component, Content, Shared};
use agent::facts::{Facts, FileFact};
use agent::identity::Identity;
use agent::isolation::Isolation;
use agent::layout;
use config::cluster::{ClusterSpec, Host};
use config::roles::Role;

use super::ViewPart;
use super::difference::Known;
use crate::model::render::{self, Peer, Texts};
use crate::model::stack::Stack;
use crate::model::state::etcd::LocalMember;
use crate::model::state::{ClusterState, Record, Seen};
use crate::model::target::Target;

/// What should be, beside what is.
#[derive(Clone, Debug)]
pub(crate) struct View<'a> {
    /// What advice is worded for.
    pub target: Target,
    /// What should be.
    pub spec: &'a ClusterSpec,
    /// What it is made of.
    pub stack: &'a Stack,
    /// References of the bundle's images, by item.
    pub images: &'a BTreeMap<String, String>,
    /// Files of the operator.
    pub texts: Texts,
    /// The hosts of the file, masters first.
    pub hosts: Vec<Seen<'a>>,
    /// Workers that respond but are skipped, and so are not among `hosts`. They still learn whom to admit.
    pub sick: Vec<Seen<'a>>,
    /// The default deny and WireGuard settings of this round.
    pub isolation: Isolation,
    /// What the masters report about the cluster.
    pub cluster: ClusterState,
    /// Hosts that belonged to the cluster and are in its file no more.
    pub leaving: Vec<Record>,
    /// Hosts that have got another address, with the old one.
    pub moving: Vec<Record>,
    /// Hosts that the operator's side knows from earlier versions of the file.
    pub inventory: Vec<Record>,
    /// What hosts store about their cluster.
    pub identity: Identity,
    /// Names of those among the leaving that are given up: nothing is done on them.
    pub abandoned: BTreeSet<String>,
    /// Whom guards let in.
    pub peers: Vec<Peer>,
    /// What is known beyond single hosts.
    pub known: Known,
    /// The inputs that only a cluster has, or only the platform.
    pub part: ViewPart,
}

impl<'a> View<'a> {
    /// All hosts that have reported, sick ones last.
    pub(crate) fn inspected(&self) -> impl Iterator<Item = &Seen<'a>> {
        self.hosts.iter().chain(&self.sick)
    }

    /// Masters.
    pub(crate) fn masters(&self) -> impl Iterator<Item = &Seen<'a>> {
        self.hosts.iter().filter(|seen| seen.role.is_master())
    }

    /// Workers.
    pub(crate) fn workers(&self) -> impl Iterator<Item = &Seen<'a>> {
        self.hosts.iter().filter(|seen| seen.role.is_worker())
    }

    /// Whether the hosts run Kubernetes. The platform's hosts do not, so the version and networks in their spec mean nothing.
    pub(crate) fn runs_kubernetes(&self) -> bool {
        matches!(self.part, ViewPart::Cluster(_))
    }

    /// Whether a host of this role runs pods. A platform's workers have only a router.
    pub(crate) fn runs_pods(&self, role: Role) -> bool {
        role.is_worker() && self.runs_kubernetes()
    }

    /// What the etcd member on a host reports.
    #[must_use]
    pub(crate) fn etcd_on(&self, seen: &Seen<'_>) -> &LocalMember {
        self.cluster.etcd.on(&seen.host.name)
    }

    /// The operator's own record of a host that masters list.
    #[must_use]
    pub(crate) fn confirmed(&self, listed: &Record) -> Option<&Record> {
        self.inventory.iter().find(|it| it.is_same_host(listed))
    }

    /// The operator's records of hosts that leave, and of the old addresses of those that move.
    pub(crate) fn former_hosts(&self) -> impl Iterator<Item = &Record> {
        let listed = self.leaving.iter().chain(&self.moving);
        listed.filter_map(|it| self.confirmed(it))
    }

    /// The names that were leased for `domains`, and have to be released.
    pub(crate) fn former_domains(&self) -> impl Iterator<Item = &String> {
        let leased = self
            .part
            .registry()
            .into_iter()
            .flat_map(|it| &it.zones)
            .map(|it| &it.pattern);
        leased.filter(|name| {
            !self.stack.domains.contains(name)
                && self
                    .cluster
                    .records
                    .iter()
                    .any(|it| it.domains.contains(*name))
        })
    }

    /// The records of each leaving host. A host that is removed during a change of its address has one for each address.
    pub(crate) fn leaving_by_host(&self) -> impl Iterator<Item = &[Record]> {
        self.leaving.chunk_by(|one, next| one.name == next.name)
    }

    /// The leaving hosts to connect to, as the operator's side knows them.
    #[must_use]
    pub(crate) fn hosts_to_reset(&self) -> Vec<Host> {
        let leaving = self
            .leaving
            .iter()
            .filter(|it| !self.abandoned.contains(&it.name));
        leaving
            .filter_map(|it| Some(self.confirmed(it)?.host()))
            .collect()
    }

    /// The abandoned workers from which volumes can still be copied.
    pub(crate) fn readable_hosts(&self) -> Vec<Host> {
        let names = self
            .part
            .cluster()
            .into_iter()
            .flat_map(|cluster| cluster.readable.keys());
        names.filter_map(|name| self.leaving_host(name)).collect()
    }

    /// How to connect to a leaving host, if the operator's side knows that.
    pub(crate) fn leaving_host(&self, name: &str) -> Option<Host> {
        let listed = self.leaving.iter().find(|it| it.name == name)?;
        Some(self.confirmed(listed)?.host())
    }

    /// Whether the cluster has an API server, and its nodes or add-ons could not be read. Nothing that depends on them is
    /// planned then.
    #[must_use]
    pub(crate) fn is_api_unknown(&self) -> bool {
        let unit = format!("{}/kube-apiserver.service", layout::UNITS);
        self.masters().any(|it| it.facts.files.contains_key(&unit))
            && (self.cluster.nodes.is_none() || self.cluster.applied.is_none())
    }

    /// Those that still have their old address beside the new one, from which they go on to speak to the others.
    pub(crate) fn between_addresses(&self) -> impl Iterator<Item = &Record> {
        let has = |seen: &Seen<'_>, record: &Record| {
            seen.host.name == record.name && seen.facts.machine.addresses.contains(&record.address)
        };
        let moving = self.moving.iter();
        moving.filter(move |record| self.hosts.iter().any(|seen| has(seen, record)))
    }

    /// The same once everybody has gone who leaves; `None`: nobody does, and every host is where it was.
    #[must_use]
    pub(crate) fn after_departures(&self) -> Option<Self> {
        let moving: Vec<_> = self.between_addresses().cloned().collect();
        if self.leaving.is_empty() && moving.len() == self.moving.len() {
            return None;
        }
        let mut peers = render::peers(self.spec);
        peers.extend(moving.iter().map(Record::peer));
        Some(Self {
            leaving: Vec::new(),
            moving,
            peers,
            ..self.clone()
        })
    }
}

/// Hashes of the key material that masters share, if this one has all of it.
pub(crate) fn complete_keys(facts: &Facts) -> Option<BTreeMap<Shared, String>> {
    Shared::ALL
        .iter()
        .map(|shared| match facts.files.get(layout::shared(*shared)) {
            Some(FileFact::File { sha256, .. }) => Some((*shared, sha256.clone())),
            _ => None,
        })
        .collect()
}

/// Names of the bundle's items that these components are made of; some more than once.
pub(crate) fn wanted_items(components: &[Component]) -> impl Iterator<Item = &str> {
    let files = components.iter().flat_map(|component| &component.files);
    files.filter_map(|file| match &file.content {
        Content::Item(item) => Some(item.as_str()),
        Content::Text(_) | Content::Shared(_) => None,
    })
}
