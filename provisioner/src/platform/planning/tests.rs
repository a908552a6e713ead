//! Plans of the platform against a model of its hosts, interrupted after each step. etcd's membership has tests of its own.

use std::collections::BTreeSet;

use agent::component::{Content, Shared};
use agent::facts::CommandFact;
use agent::layout;
use config::broker::{BrokerConfig, PlansFile};
use config::guard::GuardConfig;
use config::router::RouterConfig;

use super::*;
use crate::model::plan::action::{PlatformBackup, PlatformChange as Change};
use crate::model::plan::{Action, Known, Step, difference};
use crate::model::state::records;
use crate::platform::backup::Header;
use crate::platform::model::{BROKER_UNIT, REGISTRY_PORT, ROUTER_UNIT};
use crate::platform::model::{PlatformPart, PlatformRun};
use crate::platform::phases;

#[derive(Clone, Default)]
struct World {
    facts: BTreeMap<String, Facts>,
    abandoned: BTreeSet<String>,
    backup: Option<Record>,
    /// Whether the clusters have got the routers of the current file.
    is_rolled_out: bool,
    /// Whether etcd has the broker's records.
    has_shared_records: bool,
    rotate: Vec<secrets::Secret>,
}

fn source(hosts: &[u8]) -> Arc<Source> {
    let edge = String::from_iter(
        hosts
            .iter()
            .map(|it| format!("  - {{name: e{it}, address: 10.0.0.{it}}}\n")),
    );
    let text = include_str!("../../../../config/examples/platform.yaml")
        .replace("  - {name: edge-1, address: 10.0.0.11}\n", &edge);
    let text = format!(
        "{text}firewall: {{expose: [{{protocol: 89, from: [10.0.8.0/24]}}], internal_devices: [br-*]}}\n"
    );
    source_of(&text)
}

pub(crate) fn source_of(text: &str) -> Arc<Source> {
    let spec = PlatformSpec::parse(text, Path::new("platform.yaml")).unwrap();
    Arc::new(Source {
        deny_list: spec.deny.ranges.clone().into(),
        spec,
        files: BTreeMap::new(),
        bundles: vec![format!("{BUNDLES}/1")],
        own_bundle: format!("{BUNDLES}/1"),
        bundle_files: BTreeMap::new(),
        router_ca: String::new(),
        release: GatehouseRelease::Current,
        unsupported_releases: BTreeSet::new(),
    })
}

impl World {
    fn with(source: &Arc<Source>) -> Self {
        let mut world = Self::default();
        world.apply(source, usize::MAX).unwrap();
        Self {
            is_rolled_out: false,
            ..world
        }
    }

    fn record(&self, host: &str) -> Record {
        serde_json::from_str(self.facts[host].answer(Record::PATH).unwrap()).unwrap()
    }

    /// Runs so many steps of one round, and returns whether those were all.
    fn apply(&mut self, source: &Arc<Source>, count: usize) -> Result<bool> {
        let spec = &source.spec.edge;
        for (_, host) in spec.hosts() {
            self.facts.entry(host.name.clone()).or_default();
        }
        let (facts, stack) = (
            self.facts.clone(),
            Stack::choose(spec, &BTreeMap::new()).unwrap(),
        );
        let items = ["router", "provisioner", "nodeguard", "etcd", "etcdctl"]
            .map(|it| (it.to_owned(), sha256::of(it)));
        let images = BTreeMap::new();
        let mut view = View::new(spec, &stack, &images, &facts, items.into(), 0);
        (view.inventory, view.abandoned) = (view.leaving.clone(), self.abandoned.clone());
        let keys =
            BTreeMap::from(Shared::ALL.map(|it| (layout::shared(it).to_owned(), String::new())));
        let header = self.backup.clone().map(|record| Header {
            format: 1,
            taken: String::new(),
            record,
            keys,
            bundles: BTreeMap::new(),
        });
        let mut record = state::starting_record(&mut view, source, header.as_ref())?;
        record.change(|it| secrets::complete_secrets(it, &source.spec, None, || "key".to_owned()));
        for secret in std::mem::take(&mut self.rotate) {
            record.change(|it| secrets::replace(it, secret, String::new).unwrap());
        }
        let platform = state::platform(&view, source, record);
        let backup = header.map(|_| PlatformBackup::File {
            file: "file".into(),
            identity: "key".into(),
        });
        let run = PlatformRun {
            backup,
            ..PlatformRun::default()
        };
        view.part = PlatformPart { platform, run }.into();
        let plan = planner::plan(&view);
        plan.steps
            .iter()
            .take(count)
            .for_each(|it| self.run(it, &view.known));
        Ok(count >= plan.steps.len())
    }

    fn run(&mut self, step: &Step, known: &Known) {
        let is_first_router = self.facts.values().all(|it| !it.is_active(ROUTER_UNIT));
        let Some(facts) = self.facts.get_mut(&step.host) else {
            return;
        };
        let output = |text: &str| CommandFact {
            status: Some(0),
            stdout: text.to_owned(),
            stderr: String::new(),
        };
        let has_data = |facts: &mut Facts| {
            drop(
                facts
                    .commands
                    .insert(phases::BROKER_DATA.to_owned(), output("")),
            )
        };
        match &step.action {
            Action::Component(component, change) => {
                assert!(
                    !(component.name == "router" && change.restart && facts.is_active(ROUTER_UNIT)),
                    "a router restarts"
                );
                difference::make(component, change, known, facts);
                if component.unit == Some(BROKER_UNIT) {
                    let record: Record =
                        serde_json::from_str(facts.answer(Record::PATH).unwrap()).unwrap();
                    let is_shared = component.files.iter().any(|it| matches!(&it.content, Content::Text(it) if it.contains("replication:")));
                    assert!(
                        !is_shared
                            || self.has_shared_records
                            || record.broker.is_none() && !record.is_restoring,
                        "a broker starts on an empty etcd"
                    );
                    self.has_shared_records |= is_shared;
                    has_data(facts);
                }
                for file in &change.write {
                    facts.receipt.push(file.path.clone());
                    let (Content::Text(text), path) = (&file.content, Path::new(&file.path)) else {
                        continue;
                    };
                    match file.path.strip_prefix("/etc/").unwrap_or_default() {
                        "gatehouse/router.yaml" | "gatehouse/store.yaml" => {
                            let dns = RouterConfig::parse(text, path).unwrap().dns;
                            let enabled = dns
                                .iter()
                                .flat_map(|it| &it.routers)
                                .filter(|it| it.enabled);
                            let listed = BTreeSet::from_iter(enabled.map(|it| it.check.ip()));
                            let record = facts
                                .answer(Record::PATH)
                                .map(serde_json::from_str::<Record>);
                            let admitted = record.transpose().unwrap().unwrap_or_default().routers;
                            assert!(
                                listed.is_subset(&admitted) || listed.is_disjoint(&admitted),
                                "DNS lists a router that the clusters do not admit"
                            );
                        }
                        "gatehouse/broker.yaml" => drop(BrokerConfig::parse(text, path).unwrap()),
                        "gatehouse/plans.yaml" => drop(PlansFile::parse(text, path).unwrap()),
                        "gatehouse/pool.yaml" => {
                            drop(config::pool::PoolFile::parse(text, path).unwrap())
                        }
                        "nodeguard/nodeguard.yaml" if step.host.starts_with('i') => {
                            assert!(!text.contains("443") && !text.contains("8444"))
                        }
                        "nodeguard/nodeguard.yaml" => {
                            let guard = GuardConfig::parse(text, path).unwrap();
                            assert_eq!(guard.role, config::guard::Role::Edge);
                            let inbound = guard.inbound.unwrap();
                            assert_eq!(
                                (inbound.expose[0].protocol.0, inbound.expose[0].track),
                                (89, Some(true))
                            );
                            let admits = |address: &str| {
                                let registry = inbound.expose.iter().filter(|it| {
                                    it.covers(config::guard::Protocol::Tcp, REGISTRY_PORT)
                                });
                                registry
                                    .flat_map(|it| &it.from)
                                    .any(|it| it.contains(address.parse().unwrap()))
                            };
                            assert!(admits("10.0.7.11") && !admits("203.0.113.1"));
                            for device in ["docker0", "br-1"] {
                                assert!(
                                    inbound.internal_devices.iter().any(|it| it.matches(device))
                                );
                            }
                            assert_eq!(
                                text.contains(" 443"),
                                is_first_router || self.is_rolled_out,
                                "{text}"
                            );
                        }
                        _ => {}
                    }
                    let query = if file.path == records::path() {
                        records::QUERY
                    } else {
                        &file.path
                    };
                    facts.commands.insert(query.to_owned(), output(text));
                }
            }
            Action::Stop(unit) => drop(facts.units.remove(*unit)),
            Action::Reset(_) => *facts = Facts::default(),
            Action::Platform(Change::RollOut { .. }) => self.is_rolled_out = true,
            Action::Platform(
                Change::RestoreBroker { .. }
                | Change::MigrateBroker { .. }
                | Change::Unpack(_)
                | Change::MigrateRegistry,
            ) => {
                assert!(
                    !facts.is_active(BROKER_UNIT),
                    "{} while the broker runs",
                    step.what
                );
                self.has_shared_records |= matches!(
                    step.action,
                    Action::Platform(Change::MigrateBroker { .. } | Change::RestoreBroker { .. })
                );
                has_data(facts);
            }
            Action::Platform(Change::RestoreRegistry) => {
                assert!(is_first_router, "a live registry is overwritten")
            }
            _ => {}
        }
        let brokers = self.facts.values().filter(|it| it.is_active(BROKER_UNIT));
        assert!(
            brokers.count() < 2 || self.has_shared_records,
            "two brokers with their own stores"
        );
        self.assert_tokens_are_accepted();
    }

    /// Every router accepts the token of every broker.
    fn assert_tokens_are_accepted(&self) {
        let texts = |path| self.facts.values().filter_map(move |it| it.answer(path));
        for token in texts("/etc/gatehouse/secrets/broker.token") {
            let id = token.split('_').nth(1).unwrap();
            assert!(texts("/etc/gatehouse/secrets/operators.tokens").all(|it| it.contains(id)));
        }
    }

    /// Stops after each step in turn and runs again. The secrets must stay, and every host run a broker.
    fn assert_resumes(&self, hosts: &[u8], before: &Record) {
        let source = source(hosts);
        for count in 0.. {
            let mut world = self.clone();
            // A restore's first round may end with the broker's SSH key, before any data is written.
            if world.backup.is_some() {
                let mut first_round = world.clone();
                first_round.apply(&source, usize::MAX).unwrap();
                if first_round.record(&format!("e{}", hosts[0])).is_restoring {
                    world = first_round;
                }
            }
            let is_last = world.apply(&source, count).unwrap();
            if let Err(error) = world.apply(&source, usize::MAX) {
                assert!(
                    error.to_string().contains("nothing is restored"),
                    "after {count} steps: {error}"
                );
                world.backup = None;
                world.apply(&source, usize::MAX).unwrap();
            }
            for host in hosts.iter().map(|it| format!("e{it}")) {
                let record = world.record(&host);
                assert!(record.passwords == before.passwords && !record.is_restoring);
                assert!(
                    record.has_shared_broker == (hosts.len() > 1)
                        && record.has_shared_broker == record.broker.is_none()
                );
                assert!(
                    world.facts[&host].is_active(BROKER_UNIT),
                    "after {count} steps"
                );
            }
            if is_last {
                break;
            }
        }
    }

    fn refusal(&mut self, hosts: &[u8]) -> String {
        self.apply(&source(hosts), 0).unwrap_err().to_string()
    }
}

#[test]
fn a_new_router_is_closed_until_the_clusters_admit_it() {
    let world = World::with(&source(&[2]));
    world.assert_resumes(&[1, 2], &world.record("e2"));
}

#[test]
fn a_new_broker_starts_only_when_the_clusters_admit_it() {
    let before = World::with(&source(&[2]));
    for count in 1.. {
        let mut world = before.clone();
        let is_last = world.apply(&source(&[1, 2]), count).unwrap();
        let runs = world.facts["e1"].is_active(BROKER_UNIT);
        assert!(!runs || world.is_rolled_out, "after {count} steps");
        if is_last {
            assert!(runs && world.record("e1").brokers.len() == 2);
            break;
        }
    }
}

#[test]
fn a_token_is_replaced_without_a_moment_in_which_a_broker_is_rejected() {
    let (source, before) = (source(&[1, 2, 3]), World::with(&source(&[1, 2, 3])));
    let old = before.record("e1").operator_token;
    for count in 1.. {
        let mut world = before.clone();
        world.rotate = vec![secrets::Secret::Token, secrets::Secret::AcmeKey];
        let is_last = world.apply(&source, count).unwrap();
        world.apply(&source, usize::MAX).unwrap();
        for facts in world.facts.values() {
            let accepted = facts
                .answer("/etc/gatehouse/secrets/operators.tokens")
                .unwrap();
            assert!(
                !accepted.contains(old.split('_').nth(1).unwrap()),
                "after {count} steps"
            );
        }
        if is_last {
            break;
        }
    }
}

#[test]
fn with_internal_hosts_no_edge_host_has_a_key_to_the_clusters() {
    let text = include_str!("../../../../config/examples/platform.yaml").replace("edge-1", "e1");
    let more = "firewall: {expose: [{protocol: 89, from: [10.0.8.0/24]}], internal_devices: [br-*]}\ninternal: [{name: i1, address: 10.0.1.1}]\n";
    let world = World::with(&source_of(&(text + more)));
    let (edge, record) = (&world.facts["e1"], world.record("i1"));
    assert!(
        edge.is_active(ROUTER_UNIT)
            && !edge.is_active(BROKER_UNIT)
            && !edge.is_active("etcd.service")
    );
    assert!(world.facts["i1"].is_active(BROKER_UNIT) && !world.facts["i1"].is_active(ROUTER_UNIT));
    assert!(
        edge.commands
            .values()
            .all(|it| !it.stdout.contains(&record.operator_token)
                && !it.stdout.contains(&record.passwords["admin"]))
    );
    let keys = Vec::from_iter(
        edge.files
            .keys()
            .filter(|it| it.contains("ssh") || Path::new(it).extension() == Some("key".as_ref())),
    );
    assert_eq!(
        keys,
        [
            "/etc/gatehouse/secrets/acme.key",
            crate::model::render::SSHD_CONFIG
        ]
    );
    let peers = &world.facts["i1"].commands[crate::model::render::nodeguard::PEERS].stdout;
    let (nodes, routers) = peers.split_once("routers:").unwrap();
    assert!(
        !nodes.contains("10.0.0.11") && routers.contains("10.0.0.11"),
        "{peers}"
    );
}

#[test]
fn any_host_can_be_removed_or_lost() {
    let mut world = World::with(&source(&[1, 2, 3]));
    let record = world.record("e1");
    world.assert_resumes(&[2, 3], &record);
    let mut lost = world.clone();
    lost.facts.remove("e1");
    lost.abandoned.insert("e1".to_owned());
    lost.assert_resumes(&[2, 3], &record);
    assert!(world.refusal(&[2, 3, 4]).contains("add e4 first"));

    let mut renamed = source(&[1, 2, 3]);
    Arc::get_mut(&mut renamed).unwrap().spec.edge.masters[0].name = "new".to_owned();
    assert!(
        world
            .apply(&renamed, 0)
            .unwrap_err()
            .to_string()
            .contains("cannot be renamed")
    );
}

#[test]
fn lost_data_is_never_replaced_by_an_empty_store() {
    let record = World::with(&source(&[1, 2, 3])).record("e1");
    let mut bare = World {
        backup: Some(record.clone()),
        ..World::default()
    };
    bare.assert_resumes(&[4], &record);
    bare.apply(&source(&[4]), 5).unwrap();
    bare.backup = None;
    assert!(bare.refusal(&[4]).contains("platform restore"));
}
