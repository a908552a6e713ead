//! Builds a [`View`] from the hosts' facts, and a host's [`Context`] from a view. Both include decisions that read the view.

use std::collections::{BTreeMap, BTreeSet};

use agent::facts::{Facts, FileFact};
use agent::identity::Identity;
use agent::isolation::Isolation;
use agent::layout;
use config::cluster::ClusterSpec;
use config::guard::InboundMode;
use serde_json::Value;

use super::view::complete_keys;
use super::{ClusterPart, Known, View, isolation, reserved, ssh_sources};
use crate::model::pki;
use crate::model::render::{self, CgroupDriver, Context, SshServer, Texts};
use crate::model::stack::Stack;
use crate::model::state::{ClusterState, Record, Seen, records};
use crate::model::target::Target;

impl<'a> View<'a> {
    /// Puts together what the hosts say.
    #[must_use]
    pub(crate) fn new(
        spec: &'a ClusterSpec,
        stack: &'a Stack,
        images: &'a BTreeMap<String, String>,
        facts: &'a BTreeMap<String, Facts>,
        items: BTreeMap<String, String>,
        now: i64,
    ) -> Self {
        let hosts: Vec<Seen<'a>> = spec
            .hosts()
            .filter_map(|(role, host)| {
                let facts = facts.get(&host.name)?;
                Some(Seen { role, host, facts })
            })
            .collect();
        let shared = hosts
            .iter()
            .filter(|seen| seen.role.is_master())
            .find_map(|seen| complete_keys(seen.facts))
            .unwrap_or_default();
        let cluster = ClusterState::parse(&hosts);
        let leaving = records::leaving(spec, &cluster.records);
        let moving = records::moving(spec, &cluster.records);
        let mut peers = render::peers(spec);
        peers.extend(leaving.iter().chain(&moving).map(Record::peer));
        let is_upgrade = hosts.iter().any(|seen| {
            ["kube-apiserver", "kubelet"].iter().any(|name| {
                let wanted = items.get(*name).map(|it| FileFact::Link(layout::item(it)));
                let found = seen.facts.files.get(&layout::program(name));
                found
                    .zip(wanted)
                    .is_some_and(|(found, wanted)| *found != wanted)
            })
        });
        let mut view = Self {
            target: Target::Cluster,
            spec,
            stack,
            images,
            texts: Texts::default(),
            hosts,
            sick: Vec::new(),
            isolation: Isolation::settled(InboundMode::Enforce, false),
            cluster,
            leaving,
            moving,
            inventory: Vec::new(),
            identity: Identity::default(),
            abandoned: BTreeSet::new(),
            peers,
            part: ClusterPart::new(spec).into(),
            known: Known {
                items,
                shared,
                now,
                // Not those of the last day: an upgrade that is resumed has just issued them.
                renew_before: is_upgrade.then_some(now - pki::DAY),
            },
        };
        view.isolation = isolation::decide(&view);
        view
    }

    /// Moves these hosts to [`View::sick`].
    pub(crate) fn skip(&mut self, is_skipped: impl Fn(&str) -> bool) {
        self.sick
            .extend(self.hosts.extract_if(.., |it| is_skipped(&it.host.name)));
        self.isolation = isolation::decide(self);
    }

    /// What [`render`] takes for a host.
    #[must_use]
    pub(crate) fn context<'b>(&'b self, seen: &Seen<'b>) -> Context<'b> {
        Context {
            spec: self.spec,
            stack: self.stack,
            images: self.images,
            texts: &self.texts,
            peers: &self.peers,
            old_vxlan_port: old_vxlan_port(self),
            platform: self.part.edge(),
            isolation: self.isolation,
            ssh: SshServer {
                ports: &seen.facts.setup.ssh_ports,
                clients: ssh_sources::clients(self, seen),
                has_own_methods: seen.facts.setup.has_own_ssh_methods,
            },
            name_servers: &seen.facts.setup.name_servers,
            role: seen.role,
            host: seen.host,
            cgroup_driver: CgroupDriver::of(self.spec.version, &seen.facts.receipt),
            reserved: reserved::size(self, seen),
            kubelet_config: match seen.facts.files.get(render::kubelet::CONFIG) {
                Some(FileFact::File { sha256, .. }) => Some(sha256),
                _ => None,
            },
        }
    }
}

/// The VXLAN port in etcd, if `cluster.yaml` names another. Guards keep it closed until flannel has left it.
fn old_vxlan_port(view: &View<'_>) -> Option<u16> {
    let network: Value = serde_json::from_str(view.cluster.etcd.network.as_deref()?).ok()?;
    let port = u16::try_from(network["Backend"]["Port"].as_u64()?).ok()?;
    // A worker may have written this key before its role was restricted, and must not make guards close a privileged port.
    (port >= 1024 && port != view.spec.networks.vxlan_port).then_some(port)
}
