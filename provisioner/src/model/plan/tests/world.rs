//! Hosts that do at once what a step does to real ones, and object to what real ones would refuse.

mod network;
mod registry;
mod tunnels;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use agent::component::{Authority, Content, Shared};
use agent::facts::{CommandFact, Facts, FileFact};
use agent::layout;
use agent::layout::unfinished;
use agent::sha256;
use config::cluster::ClusterSpec;
use serde_json::json;

use self::network::HostNetwork;
pub(super) use self::volumes::MoveProgress;
use self::volumes::SimulatedStorage;
use super::Damage;
use crate::backup::kept;
use crate::model::plan::action::AddonChange;
use crate::model::plan::difference;
use crate::model::plan::{Action, Known, Phase, Plan, Step, View};
use crate::model::render::etcd::{DATA, MEMBER, SEALED, WAL};
use crate::model::render::flannel;
use crate::model::stack::Stack;
use crate::model::state::Record;
use crate::model::state::etcd::Member;
use crate::model::state::registry::Held;
use crate::phases::{addons, etcd, nodes};
use crate::planning::planner;
use crate::planning::preflight;

const PEERS: &str = "/etc/nodeguard/peers.d/cluster.yaml";

/// A node, and what its pods have been through.
#[derive(Clone)]
struct Node {
    release: u16,
    vacated: bool,
    topology_labels: BTreeMap<&'static str, String>,
}

type Tamper = dyn Fn(&str, &mut Facts);

#[derive(Clone)]
pub(super) struct World {
    networks: BTreeMap<String, HostNetwork>,
    pub(super) storage: SimulatedStorage,
    /// The workers of the file that had a Node when the last plan was made.
    established: BTreeSet<String>,
    hosts: BTreeMap<String, Facts>,
    /// What files hold, by host and path.
    texts: BTreeMap<(String, String), String>,
    members: Vec<Member>,
    keys: BTreeMap<&'static str, String>,
    nodes: BTreeMap<String, Node>,
    /// Minor releases of the API servers that were started, by host.
    api: BTreeMap<String, u16>,
    /// The one that files ask for from now on.
    pub(super) release: u16,
    pub(super) manifests: BTreeMap<String, String>,
    pub(super) registry: Held,
    /// The hosts that were resized.
    pub(super) resized: BTreeSet<String>,
    items: BTreeMap<String, String>,
    last: u64,
    /// Preflight refuses the file that was planned for last, because nobody in it has etcd's data.
    pub(super) lost_etcd: bool,
    /// Hosts of the file that was planned for last.
    file: BTreeSet<String>,
    /// The topology labels of that file's hosts.
    wanted_labels: BTreeMap<String, BTreeMap<&'static str, String>>,
    pub(super) abandoned: BTreeSet<String>,
    /// The clock of the hosts and the operator.
    pub(super) now: i64,
    /// Every host of every file that was planned for.
    pub(super) inventory: Vec<Record>,
    /// The release of the oldest API server, and of the newest, when the kept snapshot was taken.
    pub(super) kept: Option<(u16, u16)>,
    /// Whether the hosts support WireGuard.
    pub(super) has_wireguard: bool,
    /// Changes what hosts report.
    pub(super) tamper: Rc<Tamper>,
}

impl Default for World {
    fn default() -> Self {
        Self {
            release: 20,
            networks: BTreeMap::new(),
            storage: SimulatedStorage::default(),
            established: BTreeSet::new(),
            hosts: BTreeMap::new(),
            texts: BTreeMap::new(),
            members: Vec::new(),
            keys: BTreeMap::new(),
            nodes: BTreeMap::new(),
            api: BTreeMap::new(),
            manifests: BTreeMap::new(),
            registry: registry::empty(),
            resized: BTreeSet::new(),
            items: BTreeMap::new(),
            last: 0,
            lost_etcd: false,
            file: BTreeSet::new(),
            wanted_labels: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            now: 1_000_000,
            inventory: Vec::new(),
            kept: None,
            has_wireguard: false,
            tamper: Rc::new(|_, _| {}),
        }
    }
}

/// Hosts are called after their addresses.
pub(crate) fn spec(masters: &[u8], workers: &[u8]) -> ClusterSpec {
    spec_with(masters, workers, "")
}

/// `more`: further lines of the file.
pub(super) fn spec_with(masters: &[u8], workers: &[u8], more: &str) -> ClusterSpec {
    let list = |hosts: &[u8]| {
        let hosts = hosts
            .iter()
            .map(|it| format!("{{name: h{it}, address: 10.0.7.{it}}}"));
        hosts.collect::<Vec<_>>().join(", ")
    };
    let (masters, workers) = (list(masters), list(workers));
    let text = format!(
        "name: acme\nplan: clustered\nversion: \"1.20.2\"\nmasters: [{masters}]\nworkers: [{workers}]\n\
         dns: {{zone: k8s.example.org}}\nrouters: [{{name: edge-1, addresses: [10.0.0.11]}}]\n{more}"
    );
    ClusterSpec::parse(&text, Path::new("/cluster.yaml")).unwrap()
}

pub(super) fn file(text: &str) -> FileFact {
    FileFact::File {
        sha256: sha256::of(text),
        mode: 0o644,
        owner: "root".to_owned(),
    }
}

pub(super) fn ended(stdout: String) -> CommandFact {
    CommandFact {
        status: Some(0),
        stdout,
        stderr: String::new(),
    }
}

fn ensure(holds: bool, why: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why.to_owned()) }
}

impl World {
    pub(super) fn plan(&mut self, spec: &ClusterSpec) -> Plan {
        self.look(spec, |view| planner::plan(view))
    }

    pub(super) fn look<T>(
        &mut self,
        spec: &ClusterSpec,
        judge: impl FnOnce(&mut View<'_>) -> T,
    ) -> T {
        let mut spec = spec.clone();
        spec.version.minor = self.release;
        let spec = &spec;
        let mut stack = Stack::choose(spec, &BTreeMap::new()).unwrap();
        if self.storage.is_enabled {
            stack
                .versions
                .insert("restic".to_owned(), "0.18.0".to_owned());
        }
        let mut items = stack.items(spec);
        items.extend(crate::model::render::addons::enabled(spec, &stack).flat_map(|it| it.items()));
        let item = |it: &&str| {
            let release = if *it == "flanneld" { 0 } else { self.release };
            let content = format!("{it} {release}");
            ((*it).to_owned(), sha256::of(content))
        };
        self.items = items.iter().map(item).collect();
        let image = |name: &str| (format!("images/{name}.tar"), format!("test/{name}:1"));
        let images = ["pause", "dns", "ingress"].map(image).into();
        let mut facts = BTreeMap::new();
        self.file = spec.hosts().map(|(_, host)| host.name.clone()).collect();
        let labels = |name: &String| (name.clone(), spec.topology_labels(name));
        self.wanted_labels = self.file.iter().map(labels).collect();
        self.established = self
            .nodes
            .keys()
            .filter(|name| self.file.contains(*name))
            .cloned()
            .collect();
        for (_, host) in spec.hosts() {
            let network = self
                .networks
                .entry(host.name.clone())
                .or_insert_with(|| HostNetwork::new(host.address));
            let addresses = network.addresses();
            self.hosts.entry(host.name.clone()).or_default();
            let mut own = self.hosts[&host.name].clone();
            own.machine.addresses = addresses;
            own.commands = self.answers(&host.name);
            self.storage.report_inventory(&host.name, &mut own);
            self.report_isolation(&host.name, &mut own);
            (self.tamper)(&host.name, &mut own);
            facts.insert(host.name.clone(), own);
        }
        let mut view = View::new(spec, &stack, &images, &facts, self.items.clone(), self.now);
        self.inventory.extend(Record::all(spec));
        view.inventory.clone_from(&self.inventory);
        let cluster = view.part.cluster_mut().unwrap();
        self.offer_volume_sources(cluster);
        cluster.registry = spec.registry.as_ref().map(|_| self.registry.clone());
        view.abandoned.clone_from(&self.abandoned);
        let problems = preflight::problems(&view, 0);
        self.lost_etcd = problems
            .iter()
            .any(|it| it.what.contains("no other master has the etcd data"));
        judge(&mut view)
    }

    /// The host comes from another cluster: what it has was signed there.
    pub(super) fn replace_authorities(&mut self, host: u8) {
        let facts = self.hosts.get_mut(&format!("h{host}")).unwrap();
        for authority in [Authority::Cluster, Authority::Etcd] {
            let path = layout::shared(Shared::AuthorityCertificate(authority));
            if let Some(FileFact::File { sha256, .. }) = facts.files.get_mut(path) {
                *sha256 = sha256::of("another authority");
            }
        }
    }

    pub(super) fn files(&mut self, host: &str) -> &mut BTreeMap<String, FileFact> {
        &mut self.hosts.get_mut(host).unwrap().files
    }

    /// Stops the API server on every master.
    pub(super) fn stop_api_servers(&mut self) {
        for facts in self.hosts.values_mut() {
            if let Some(unit) = facts.units.get_mut("kube-apiserver.service") {
                "failed".clone_into(&mut unit.state);
            }
        }
    }

    /// Stops a host's member of etcd.
    pub(super) fn stop_member(&mut self, host: &str) {
        let units = &mut self.hosts.get_mut(host).unwrap().units;
        "inactive".clone_into(&mut units.get_mut("etcd.service").unwrap().state);
    }

    fn runs(&self, host: &str, unit: &str) -> bool {
        let unit = self.hosts.get(host).and_then(|it| it.units.get(unit));
        unit.is_some_and(|it| it.state == "active")
    }

    fn has_data(&self, host: &str) -> bool {
        self.hosts
            .get(host)
            .is_some_and(|it| it.files.contains_key(WAL))
    }

    /// Whether there is none, or one of these masters has a list of the cluster's hosts.
    pub(super) fn is_etcd_known(&self, masters: &[u8]) -> bool {
        let mut masters = masters.iter().map(|it| (format!("h{it}"), records()));
        !self.hosts.keys().any(|it| self.has_data(it))
            || masters.any(|it| self.texts.contains_key(&it))
    }

    fn is_well(&self, member: &Member) -> bool {
        !member.name.is_empty()
            && self.runs(&member.name, "etcd.service")
            && self.has_data(&member.name)
    }

    /// How many members vote, and how many of these are well.
    fn quorum(&self) -> (usize, usize) {
        let voters = self.members.iter().filter(|it| !it.learner);
        let well = voters.clone().filter(|it| self.is_well(it));
        (voters.count(), well.count())
    }

    fn answers_etcd(&self) -> bool {
        let (voters, well) = self.quorum();
        well * 2 > voters
    }

    /// Every node takes pods, and runs the release of the file.
    pub(super) fn is_upgraded(&self) -> bool {
        let mut nodes = self.nodes.values();
        nodes.all(|it| !it.vacated && it.release == self.release)
    }

    pub(super) fn voters(&self) -> Vec<&str> {
        let voters = self.members.iter().filter(|it| !it.learner);
        let mut names: Vec<_> = voters.map(|it| it.name.as_str()).collect();
        names.sort_unstable();
        names
    }

    fn answers(&self, host: &str) -> BTreeMap<String, CommandFact> {
        let mut answers = BTreeMap::new();
        if let Some(text) = self.texts.get(&(host.to_owned(), records())) {
            answers.insert("hosts".to_owned(), ended(text.clone()));
        }
        let member = self.members.iter().find(|it| it.name == host);
        if member.is_some_and(|it| it.learner && self.is_well(it)) {
            let refused = CommandFact {
                status: Some(1),
                stdout: String::new(),
                stderr: "Error: etcdserver: rpc not supported for learner".to_owned(),
            };
            answers.insert("etcd-members".to_owned(), refused);
        }
        if !self.answers_etcd() || !member.is_some_and(|it| !it.learner && self.is_well(it)) {
            return answers;
        }
        let members: Vec<_> = self
            .members
            .iter()
            .map(|it| json!({"ID": it.id, "name": it.name, "peerURLs": it.peers, "clientURLs": it.clients, "isLearner": it.learner}))
            .collect();
        let health: BTreeMap<_, _> = self
            .members
            .iter()
            .map(|it| (&it.clients[0], self.is_well(it)))
            .collect();
        let nodes: Vec<_> = self
            .nodes
            .iter()
            .map(|(name, node)| {
                let mut metadata =
                    json!({"name": name, "labels": {"node-role.kubernetes.io/worker": ""}});
                for (label, value) in &node.topology_labels {
                    metadata["labels"][label] = json!(value);
                }
                if node.vacated {
                    metadata["annotations"] = json!({"gatehouse/vacated": "yes"});
                }
                json!({
                    "metadata": metadata,
                    "status": {
                        "conditions": [{"type": "Ready", "status": "True"}],
                        "nodeInfo": {"kubeletVersion": format!("v1.{}.2", node.release)},
                    },
                })
            })
            .collect();
        if let Some(release) = self.api.get(host) {
            let version = json!({"gitVersion": format!("v1.{release}.2")});
            answers.insert("version".to_owned(), ended(version.to_string()));
        }
        let header = json!({"cluster_id": 7, "member_id": member.map(|it| it.id), "revision": 900});
        let status = json!({"header": header, "version": "3.5.30", "leader": self.members[0].id, "dbSize": 1 << 20});
        let key = |name| self.keys.get(name).cloned().unwrap_or_default() + "\n";
        for (name, text) in [
            ("etcd-members", json!({"members": members}).to_string()),
            ("etcd-health", json!(health).to_string()),
            ("etcd-status", status.to_string()),
            ("etcd-environment", "Environment=\n".to_owned()),
            ("etcd-accounts", key("/gatehouse/accounts")),
            ("etcd-network", key(flannel::NETWORK_KEY)),
            ("etcd-subnets", self.list_leases()),
            ("nodes", json!({"items": nodes}).to_string()),
            (
                "manifests",
                json!({"items": [{"data": self.manifests}]}).to_string(),
            ),
        ] {
            answers.insert(name.to_owned(), ended(text));
        }
        if self.storage.is_enabled {
            answers.insert("claims".to_owned(), ended(self.storage.list_volumes()));
        }
        if !self.runs(host, "kube-apiserver.service") {
            for query in ["version", "claims", "nodes", "manifests"] {
                answers.remove(query);
            }
        }
        answers
    }

    /// Does to the hosts what a step does.
    pub(super) fn simulate(&mut self, step: &Step) -> Result<(), String> {
        let host = step.host.as_str();
        let prepares = matches!(
            step.phase_id,
            Phase::Inventory | Phase::Packages | Phase::Bundle | Phase::NodeGuard | Phase::Cleanup
        );
        if !prepares {
            for guard in self
                .hosts
                .keys()
                // Who leaves meets nobody who comes.
                .filter(|it| self.file.contains(*it) && self.runs(it, "nodeguard.service"))
            {
                let peers = &self.texts[&(guard.clone(), PEERS.to_owned())];
                ensure(
                    self.is_admitted(host, peers),
                    &format!("{guard} shuts it out"),
                )?;
            }
        }
        match &step.action {
            Action::Install(_) => self
                .hosts
                .get_mut(host)
                .unwrap()
                .setup
                .missing_programs
                .clear(),
            Action::Send(items) => {
                let hashes: Vec<_> = items.iter().map(|it| self.items[it].clone()).collect();
                let facts = self.hosts.get_mut(host).unwrap();
                for hash in hashes {
                    facts
                        .files
                        .insert(layout::item(&hash), FileFact::Link(String::new()));
                }
            }
            Action::Component(component, change) => {
                for file in &change.write {
                    if let Content::Text(text) = &file.content {
                        let place = (host.to_owned(), file.path.clone());
                        self.texts.insert(place, text.clone());
                    }
                }
                let shared = Shared::ALL
                    .map(|it| (it, sha256::of(layout::shared(it))))
                    .into();
                let known = Known {
                    items: self.items.clone(),
                    shared,
                    now: self.now,
                    renew_before: None,
                };
                let facts = self.hosts.get_mut(host).unwrap();
                difference::make(component, change, &known, facts);
                match component.name {
                    "etcd" => self.start_member(host)?,
                    "flannel" if change.restart => self.start_flannel(host)?,
                    "kube-apiserver" => drop(self.api.insert(host.to_owned(), self.release)),
                    "registrar" => self.start_registrar(host)?,
                    "kubelet" => {
                        if self
                            .nodes
                            .get(host)
                            .is_some_and(|node| node.release != self.release)
                        {
                            self.interrupt_pods(host)?;
                        }
                        if let Some(node) = self.nodes.get_mut(host) {
                            node.release = self.release;
                        }
                    }
                    _ => {}
                }
            }
            Action::ConfirmGuard => ensure(self.runs(host, "nodeguard.service"), "no guard")?,
            Action::WireGuard(change) => self.change_tunnel(host, change)?,
            Action::Etcd(change) => self.change_etcd(host, change)?,
            Action::Manifest(manifest) => {
                ensure(self.answers_etcd(), "no API server")?;
                let (key, hash) = addons::noted(manifest);
                self.manifests.insert(key, hash);
            }
            Action::LabelPrivilegedNamespaces { .. } => {
                ensure(self.answers_etcd(), "no API server")?
            }
            Action::RemoveManifest(manifest) => {
                drop(self.manifests.remove(&addons::noted(manifest).0))
            }
            Action::Node(nodes::Change::Ready | nodes::Change::Label) => {
                ensure(
                    self.answers_etcd() && self.runs(host, "kubelet.service"),
                    "no kubelet",
                )?;
                let node = self.nodes.entry(host.to_owned()).or_insert(Node {
                    release: self.release,
                    vacated: false,
                    topology_labels: BTreeMap::new(),
                });
                node.topology_labels
                    .extend(self.wanted_labels[host].clone());
            }
            Action::Node(nodes::Change::Vacate) => {
                self.nodes.get_mut(host).ok_or("no node")?.vacated = true;
                ensure(
                    self.nodes.values().any(|it| !it.vacated),
                    "its pods have nowhere to go",
                )?;
            }
            Action::Node(nodes::Change::Return) => {
                ensure(self.runs(host, "kubelet.service"), "no kubelet")?;
                self.nodes.get_mut(host).ok_or("no node")?.vacated = false;
            }
            Action::Node(nodes::Change::Settle | nodes::Change::Serve) => {}
            Action::Node(nodes::Change::Drain) => drop(self.nodes.remove(host)),
            Action::Node(nodes::Change::Delete) => {
                ensure(self.abandoned.contains(host), "it could have been drained")?;
                self.nodes.remove(host);
            }
            Action::Node(nodes::Change::DeleteUnlisted) => {
                self.nodes.retain(|name, _| self.file.contains(name));
            }
            Action::Ingress(_) => ensure(self.answers_etcd(), "no API server")?,
            Action::Addon(name, change) => self.change_addon(name, change)?,
            Action::Stop(unit) => return Err(format!("nobody has switched off {unit}")),
            Action::Restart("kubelet.service") => {}
            Action::Restart(flannel::UNIT) => self.start_flannel(host)?,
            Action::Restart(unit) => return Err(format!("{unit} is up to date")),
            Action::Volume(change) => self.change_volumes(host, change, MoveProgress::Complete)?,
            Action::Resize => self.resize(host)?,
            Action::Patch | Action::Maintain(_) | Action::Platform(_) => {
                unreachable!("`apply` does not plan these")
            }
            Action::Registry(change) => self.change_registry(host, change)?,
            Action::Reset(_) => {
                let is_member = self
                    .members
                    .iter()
                    .any(|it| it.peers[0] == self.peer_url(host));
                ensure(
                    !is_member && !self.nodes.contains_key(host),
                    "it still belongs to the cluster",
                )?;
                self.empty(host);
                self.release_subnet(host);
            }
        }
        self.check_volumes()
    }

    /// Fails if a step interrupts the pods of a worker that could have been drained first. That takes another worker that stays in
    /// the cluster. One that joins in the same plan does not count, because the routers do not know it yet.
    fn interrupt_pods(&self, host: &str) -> Result<(), String> {
        let has_pods = self.nodes.get(host).is_some_and(|node| !node.vacated);
        let can_drain = self.established.iter().any(|other| other != host);
        ensure(
            !has_pods || !can_drain,
            "it interrupts pods that could have been drained first",
        )
    }

    fn change_addon(&mut self, name: &str, change: &AddonChange) -> Result<(), String> {
        ensure(self.answers_etcd(), "no API server")?;
        match change {
            AddonChange::Install(_, sum) => {
                let installer = format!("{}/{name}", layout::BIN);
                let is_there = self
                    .hosts
                    .values()
                    .any(|it| it.files.contains_key(&installer));
                ensure(is_there, "no host has its installer")?;
                ensure(
                    self.nodes.values().any(|it| !it.vacated),
                    "no node takes its pods",
                )?;
                self.manifests.insert(name.to_owned(), sum.clone());
            }
            AddonChange::Remove => drop(self.manifests.remove(name).ok_or("it is not installed")?),
        }
        Ok(())
    }

    /// The host is powered off meanwhile.
    fn resize(&mut self, host: &str) -> Result<(), String> {
        let (voters, well) = self.quorum();
        match self.nodes.get(host) {
            Some(_) => self.interrupt_pods(host)?,
            None => ensure(voters == well, "an etcd member is unhealthy")?,
        }
        self.resized.insert(host.to_owned());
        Ok(())
    }

    fn start_member(&mut self, host: &str) -> Result<(), String> {
        let facts = self.hosts.get_mut(host).unwrap();
        ensure(
            facts.files.contains_key(MEMBER),
            "etcd does not know whom to join",
        )?;
        ensure(
            facts.files.contains_key(WAL) || facts.files[MEMBER] != file(SEALED),
            "it is sealed and has no data",
        )?;
        for path in [DATA, WAL] {
            let folder = FileFact::Folder { empty: false };
            facts.files.insert(path.to_owned(), folder);
        }
        let url = self.peer_url(host);
        let own = self.members.iter_mut().find(|it| it.peers[0] == url);
        host.clone_into(&mut own.ok_or("it is no member")?.name);
        Ok(())
    }

    fn change_etcd(&mut self, host: &str, change: &etcd::Change) -> Result<(), String> {
        let (voters, well) = self.quorum();
        if !matches!(
            change,
            etcd::Change::Begin | etcd::Change::Start | etcd::Change::Seal | etcd::Change::ReadKeys
        ) {
            ensure(self.answers_etcd(), "etcd does not answer")?;
        }
        let index = self
            .members
            .iter()
            .position(|it| it.peers[0] == self.peer_url(host));
        match change {
            etcd::Change::Begin => {
                ensure(
                    !self.hosts.keys().any(|it| self.has_data(it)),
                    "there is an etcd",
                )?;
                self.members.clear();
                self.add_member(host, false);
            }
            etcd::Change::Join => {
                ensure(index.is_none(), "it is a member")?;
                ensure(
                    !self.members.iter().any(|it| it.learner),
                    "too many learners",
                )?;
                ensure(voters == well, "a voter is not well")?;
                self.files(host).retain(|it, _| !it.starts_with(DATA));
                self.add_member(host, true);
            }
            etcd::Change::Promote => {
                let own = index.ok_or("it is no member")?;
                ensure(self.is_well(&self.members[own]), "it does not run")?;
                self.members[own].learner = false;
            }
            etcd::Change::Leave { id, lost } => {
                ensure(*lost || voters == well, "a voter is not well")?;
                let is_learner = self.members.iter().any(|it| it.id == *id && it.learner);
                if is_learner && self.file.contains(host) {
                    self.files(host).retain(|it, _| !it.starts_with(DATA));
                }
                self.members.retain(|it| it.id != *id);
            }
            etcd::Change::Move { id } => {
                let peers = vec![self.peer_url(host)];
                let member = self.members.iter_mut().find(|member| member.id == *id);
                member.ok_or("it is no member")?.peers = peers;
            }
            etcd::Change::Subnet { old } => self.move_subnet(host, *old)?,
            etcd::Change::Settle => ensure(voters == well, "a voter is not well")?,
            etcd::Change::Keep => {
                let releases = || self.api.values().copied();
                self.kept = releases().min().zip(releases().max());
                self.files(host)
                    .insert(kept::IN_PROGRESS.to_owned(), file(""));
            }
            etcd::Change::Complete => drop(self.files(host).remove(kept::IN_PROGRESS)),
            etcd::Change::Seal => {
                self.files(host).insert(MEMBER.to_owned(), file(SEALED));
                return Ok(());
            }
            etcd::Change::ReadKeys => return Ok(()),
            etcd::Change::Prune(_) => return Err("there is no old data".to_owned()),
            etcd::Change::TryStart | etcd::Change::SetAside | etcd::Change::Rebuild => {
                return Err("only the platform recovers its etcd".to_owned());
            }
            etcd::Change::Disarm => return Err("there is no alarm".to_owned()),
            etcd::Change::Accounts => {
                let version = etcd::ACCOUNTS.to_owned();
                self.keys.insert("/gatehouse/accounts", version);
            }
            etcd::Change::Put { key, value } => drop(self.keys.insert(key, value.clone())),
            etcd::Change::Start => {
                let units = &mut self.hosts.get_mut(host).unwrap().units;
                if let Some(unit) = units.get_mut("etcd.service") {
                    "active".clone_into(&mut unit.state);
                }
                return Ok(());
            }
            etcd::Change::Wake => {}
        }
        let begins = matches!(change, etcd::Change::Begin);
        ensure(begins || self.answers_etcd(), "etcd has lost its quorum")
    }

    fn add_member(&mut self, host: &str, learner: bool) {
        self.last += 1;
        self.members.push(Member {
            id: self.last,
            name: String::new(),
            peers: vec![self.peer_url(host)],
            clients: vec![format!("https://{}:2379", self.address(host))],
            learner,
        });
        let first_start = file("whom to join");
        self.files(host).insert(MEMBER.to_owned(), first_start);
    }

    fn empty(&mut self, host: &str) {
        self.storage.erase_disk(host);
        self.hosts.insert(host.to_owned(), Facts::default());
        self.texts.retain(|(it, _), _| it != host);
    }

    /// Something happens to the nth host, unless nothing could mend it: etcd lives as long as most of its voters.
    pub(super) fn suffer(&mut self, nth: usize, damage: Damage) {
        let Some(host) = self.hosts.keys().nth(nth).cloned() else {
            return;
        };
        let (voters, _) = self.quorum();
        let whole = self
            .members
            .iter()
            .filter(|it| !it.learner && self.has_data(&it.name));
        let is_voter = self.members.iter().any(|it| !it.learner && it.name == host);
        let survives = !is_voter || (whole.count() - 1) * 2 > voters;
        match damage {
            Damage::Stopped => {
                for unit in self.hosts.get_mut(&host).unwrap().units.values_mut() {
                    "failed".clone_into(&mut unit.state);
                }
            }
            Damage::Unfinished if self.has_data(&host) => {
                let files = &mut self.hosts.get_mut(&host).unwrap().files;
                files.insert(unfinished("etcd"), FileFact::Link(String::new()));
            }
            Damage::DataLost if survives => {
                // A failed start leaves other files in the directory.
                self.files(&host).remove(WAL);
            }
            Damage::Emptied if survives => self.empty(&host),
            _ => {}
        }
    }

    /// A host is gone for good.
    pub(super) fn suffer_loss(&mut self, host: &str) {
        self.hosts.remove(host);
        self.storage.lose_disk(host);
    }
}

fn records() -> String {
    format!("{}/hosts.json", layout::STATE)
}
