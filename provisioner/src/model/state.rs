//! The cluster's state as its masters report it: the queries, and their output parsed once into types.
//!
//! `None` always means unknown: no master responded, or its output cannot be parsed. It must never be treated as empty.

pub(crate) mod addons;
pub(crate) mod domains;
pub(crate) mod etcd;
pub(crate) mod isolation;
pub(crate) mod mutual_tls;
pub(crate) mod nodes;
pub(crate) mod records;
pub(crate) mod registry;
#[cfg(test)]
pub(crate) mod released;
mod requests;
pub(crate) mod scheduling;

use std::collections::BTreeMap;

use agent::call::Call;
use agent::facts::Facts;
use agent::storage::stream;
use agent::storage::volume::{self, Inventory};
use config::cluster::{Host, IngressController, Version};
use config::roles::Role;
use serde_json::Value;

use self::etcd::EtcdState;
use self::nodes::Node;
pub(crate) use self::records::Record;
use self::records::Records;
use self::requests::Requests;
use crate::model::kube::{self, Pod, Selection};
use crate::model::render::admin;
use crate::volumes::model::state;
use crate::volumes::model::state::Volume;

/// The query for a worker's volumes.
pub(crate) const INVENTORY: &str = "volumes";
/// The query for an API server's version.
const VERSION: &str = "version";

/// What the masters report about the cluster.
#[derive(Clone, Debug)]
pub(crate) struct ClusterState {
    /// The nodes, by name.
    pub nodes: Option<BTreeMap<String, Node>>,
    /// All pods.
    pub pods: Option<Vec<Pod>>,
    /// Disruption budgets that currently allow no eviction: `shop/web`.
    pub blocking_budgets: Option<Vec<String>>,
    /// The volumes that have, or had, a claim.
    pub volumes: Option<Vec<Volume>>,
    /// The volumes that Gatehouse provides.
    pub provided: Option<Vec<volume::Volume>>,
    /// The resources that pods request.
    pub requests: Option<Requests>,
    /// The recorded version of each applied add-on, by key.
    pub applied: Option<BTreeMap<String, String>>,
    /// The live objects of the manifests.
    pub objects: Option<Vec<Value>>,
    /// The ingress controller behind the NodePorts. `Some(None)`: there is none.
    pub ingress: Option<Option<IngressController>>,
    /// etcd.
    pub etcd: EtcdState,
    /// The host list of each master that has a valid one.
    pub records: Vec<Records>,
    /// The version of each API server that responds, by master.
    pub versions: BTreeMap<String, Version>,
    /// The first master whose API server listed the nodes.
    pub api_master: Option<String>,
    /// The queries about nodes and add-ons that failed on every master.
    pub unanswered: Vec<String>,
}

/// A host and what it says.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen<'a> {
    /// What it is for.
    pub role: Role,
    /// What should be.
    pub host: &'a Host,
    /// What is.
    pub facts: &'a Facts,
}

impl Seen<'_> {
    /// Whether a component's change was interrupted or has failed.
    pub(crate) fn is_half_changed(&self) -> bool {
        self.facts
            .files
            .keys()
            .any(|it| it.starts_with(&agent::layout::unfinished("")))
    }

    /// What a worker reports of its volumes.
    pub(crate) fn inventory(&self) -> Option<Inventory> {
        stream::read_result(self.facts.answer(INVENTORY)?.as_bytes()).ok()
    }
}

/// The calls that each master makes for [`ClusterState::parse`], by name.
#[must_use]
pub(crate) fn queries(addon_kinds: &str) -> BTreeMap<String, Call> {
    let mut queries = etcd::questions();
    queries.extend(nodes::questions());
    queries.extend(mutual_tls::questions());
    let public_keys = agent::layout::shared(agent::component::Shared::ServiceAccountPublic);
    queries.insert(public_keys.to_owned(), Call::File(public_keys.to_owned()));
    queries.extend([
        (addons::APPLIED.to_owned(), addons::note().call()),
        (
            addons::OBJECTS.to_owned(),
            addons::objects(addon_kinds).call(),
        ),
        (addons::INGRESS.to_owned(), addons::ingress_service().call()),
        (records::QUERY.to_owned(), Call::File(records::path())),
        (VERSION.to_owned(), Call::Get("/version".to_owned())),
    ]);
    queries
}

/// The files of a master's records that exist, and cannot be parsed.
pub(crate) fn damaged_records(facts: &Facts) -> impl Iterator<Item = String> {
    let has_damaged_hosts =
        facts.answer(records::QUERY).is_some() && facts.json::<Records>(records::QUERY).is_none();
    let hosts = has_damaged_hosts.then(records::path);
    hosts
        .into_iter()
        .chain(mutual_tls::is_record_damaged(facts).then(|| mutual_tls::RECORD.to_owned()))
}

/// Those that [`ClusterState::is_up`] and [`ClusterState::bound_claims`] need.
pub(crate) fn removal_queries() -> BTreeMap<String, Call> {
    let mut queries = etcd::questions();
    queries.extend(nodes::questions());
    queries.retain(|name, _| {
        [
            nodes::NODES,
            nodes::CLAIMS,
            nodes::CLAIM_OBJECTS,
            "etcd-members",
            "etcd-health",
        ]
        .contains(&name.as_str())
    });
    queries
}

impl ClusterState {
    /// Parses the masters' facts. Workers are not trusted to report on the cluster.
    #[must_use]
    pub(crate) fn parse(hosts: &[Seen<'_>]) -> Self {
        let masters = Masters(hosts);
        let version = |seen: &Seen<'_>| {
            let version = admin::version(seen.facts.answer(VERSION)?)?;
            Some((seen.host.name.clone(), version))
        };
        let records = |seen: &Seen<'_>| seen.facts.json(records::QUERY);
        let api_master = masters
            .iter()
            .find(|it| it.facts.answer(nodes::NODES).is_some());
        let required = nodes::questions()
            .into_keys()
            // Without it, a deleted claim is only kept for longer.
            .filter(|query| query != nodes::CLAIM_OBJECTS)
            .chain([addons::OBJECTS, addons::APPLIED].map(str::to_owned));
        let objects = |query| masters.list(query, &addons::objects(""));
        let pods = masters.list(nodes::PODS, &kube::pods_with_constraints());
        let nodes = masters.list(nodes::NODES, &kube::nodes()).map(nodes::nodes);
        let mut volumes = masters.list(nodes::CLAIMS, &nodes::volumes());
        let claims = masters.list(nodes::CLAIM_OBJECTS, &nodes::claim_uids());
        if let (Some(volumes), Some(claims), Some(nodes)) = (&mut volumes, claims, &nodes) {
            let deleted = claims.into_iter().filter(|claim| claim.is_terminating);
            state::release_deleted(volumes, &deleted.map(|claim| claim.value).collect(), nodes);
        }
        Self {
            nodes,
            requests: pods.as_deref().map(Requests::sum),
            pods,
            blocking_budgets: masters.list(nodes::BUDGETS, &kube::blocking_budgets()),
            provided: volumes
                .as_ref()
                .map(|it| it.iter().filter_map(volume::Volume::parse).collect()),
            volumes: volumes.map(|it| it.iter().filter_map(Volume::parse).collect()),
            applied: masters
                .list(addons::APPLIED, &addons::note())
                .map(|mut it| it.pop().unwrap_or_default().data),
            objects: objects(addons::OBJECTS)
                .map(|it| [it, objects(addons::GATEWAYS).unwrap_or_default()].concat()),
            ingress: masters
                .list(addons::INGRESS, &addons::ingress_service())
                .map(|it| addons::current(&it)),
            etcd: EtcdState::parse(masters),
            records: masters.iter().filter_map(records).collect(),
            versions: masters.iter().filter_map(version).collect(),
            api_master: api_master.map(|it| it.host.name.clone()),
            unanswered: required.filter(|it| masters.output(it).is_none()).collect(),
        }
    }

    /// A node. `None` if it does not exist or the nodes are unknown.
    #[must_use]
    pub(crate) fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.as_ref()?.get(name)
    }

    /// Whether a worker's Node is Ready, or a master's etcd member is healthy.
    pub(crate) fn is_up(&self, role: Role, host: &str) -> Option<bool> {
        match role.is_worker() {
            true => Some(self.nodes.as_ref()?.get(host).is_some_and(|it| it.is_up)),
            false => self.etcd.is_healthy(host),
        }
    }

    /// The volumes that may have data on a host.
    pub(crate) fn volumes_on(&self, host: &str) -> Option<impl Iterator<Item = &Volume>> {
        let nodes = self.nodes.as_ref()?;
        Some(
            self.volumes
                .as_ref()?
                .iter()
                .filter(move |it| it.is_on(host, nodes)),
        )
    }

    /// The claims that are bound to them, and the names of the retained images without a claim. A dedicated master runs no pod, whatever a tenant's volume says.
    pub(crate) fn bound_claims(&self, role: Role, host: &str) -> Option<Vec<String>> {
        if !role.is_worker() {
            return Some(Vec::new());
        }
        let provided = self.provided.iter().flatten();
        let retained = Vec::from_iter(
            provided.filter(|it| it.node == host && it.is_wanted() && !it.is_bound()),
        );
        let bound = self
            .volumes_on(host)?
            .filter(|it| it.is_bound && retained.iter().all(|other| other.name() != it.name));
        let claims = bound.map(|it| it.claim.clone());
        Some(claims.chain(retained.iter().map(|it| it.claim())).collect())
    }
}

/// The output of the queries on the masters among these hosts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Masters<'a>(pub &'a [Seen<'a>]);

impl<'a> Masters<'a> {
    fn iter(self) -> impl Iterator<Item = &'a Seen<'a>> {
        self.0.iter().filter(|seen| seen.role.is_master())
    }

    /// The output on the first master where the query succeeded.
    #[must_use]
    pub(crate) fn output(self, query: &str) -> Option<&'a str> {
        self.iter().find_map(|seen| seen.facts.answer(query))
    }

    /// The objects of the first Kubernetes list that can be parsed.
    #[must_use]
    pub(crate) fn list<T>(self, query: &str, selection: &Selection<T>) -> Option<Vec<T>> {
        self.iter()
            .find_map(|seen| selection.parse(seen.facts.answer(query)?))
    }
}

#[cfg(test)]
mod tests {
    use agent::facts::CommandFact;

    use super::*;
    use crate::model::plan::tests::spec;

    fn parsed(role: Role, status: i32, nodes: &str, applied: &str) -> ClusterState {
        let fact = |(name, stdout): (&str, &str)| {
            let (status, stdout, stderr) = (Some(status), stdout.to_owned(), String::new());
            (
                name.to_owned(),
                CommandFact {
                    status,
                    stdout,
                    stderr,
                },
            )
        };
        let facts = &Facts {
            commands: [(nodes::NODES, nodes), (addons::APPLIED, applied)]
                .map(fact)
                .into(),
            ..Facts::default()
        };
        let host = &spec(&[1], &[11]).masters[0];
        ClusterState::parse(&[Seen { role, host, facts }])
    }

    #[test]
    fn an_empty_cluster_is_known_and_a_failed_garbled_or_workers_report_is_not() {
        const EMPTY: &str = r#"{"items": []}"#;
        let empty = parsed(Role::Master, 0, EMPTY, EMPTY);
        assert_eq!(empty.nodes, Some(BTreeMap::new()));
        assert_eq!(empty.applied, Some(BTreeMap::new()));
        for unknown in [
            parsed(Role::Master, 1, EMPTY, EMPTY),
            parsed(Role::Master, 0, "{}", "{"),
            parsed(Role::Worker, 0, EMPTY, EMPTY),
        ] {
            assert_eq!((unknown.nodes, unknown.applied), (None, None));
        }
    }
}
