//! Plans of the platform against a model of its hosts, interrupted after each step. etcd's membership has tests of its own.

use std::collections::BTreeSet;

use agent::component::{Content, Shared};
use agent::facts::CommandFact;
use agent::layout;
use config::broker::{BrokerConfig, PlansFile};
use config::guard::GuardConfig;
use config::router::RouterConfig;

use super::*;
use crate::backup::platform::Header;
use crate::model::plan::action::{PlatformBackup, PlatformChange as Change};
use crate::model::plan::{Action, Known, Step, difference};
use crate::model::render::platform::{BROKER_UNIT, ROUTER_UNIT};
use crate::model::state::records;
use crate::phases::platform::{self as phases};

#[derive(Clone, Default)]
struct World {
    facts: BTreeMap<String, Facts>,
    abandoned: BTreeSet<String>,
    backup: Option<Record>,
    /// Whether the clusters have got the routers of the current file.
    is_rolled_out: bool,
}

fn source(hosts: &[u8]) -> Arc<Source> {
    let edge = String::from_iter(
        hosts
            .iter()
            .map(|it| format!("  - {{name: e{it}, address: 10.0.0.{it}}}\n")),
    );
    let text = include_str!("../../../../../config/examples/platform.yaml")
        .replace("  - {name: edge-1, address: 10.0.0.11}\n", &edge);
    let text = format!(
        "{text}firewall: {{expose: [{{protocol: 89, from: [10.0.8.0/24]}}], internal_devices: [br-*]}}\n"
    );
    source_of(&text)
}

pub(super) fn source_of(text: &str) -> Arc<Source> {
    let spec = PlatformSpec::parse(text, Path::new("platform.yaml")).unwrap();
    Arc::new(Source {
        spec,
        files: BTreeMap::new(),
        bundles: vec![format!("{BUNDLES}/1")],
        bundle_files: BTreeMap::new(),
        router_ca: String::new(),
        has_generation: true,
        has_unbind: true,
    })
}

impl World {
    fn with(hosts: &[u8]) -> Self {
        let mut world = Self::default();
        world.apply(&source(hosts), usize::MAX).unwrap();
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
        for host in &spec.masters {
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
        record.change(|it| state::complete_secrets(it, &source.spec, None, || "key".to_owned()));
        view.platform = Some(state::platform(&view, source, record));
        view.extras.backup = header.map(|_| PlatformBackup {
            file: "file".into(),
            identity: "key".into(),
        });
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
                    has_data(facts);
                }
                for file in &change.write {
                    facts.receipt.push(file.path.clone());
                    let (Content::Text(text), path) = (&file.content, Path::new(&file.path)) else {
                        continue;
                    };
                    match file.path.strip_prefix("/etc/").unwrap_or_default() {
                        "gatehouse/router.yaml" | "gatehouse/store.yaml" => {
                            drop(RouterConfig::parse(text, path).unwrap())
                        }
                        "gatehouse/broker.yaml" => drop(BrokerConfig::parse(text, path).unwrap()),
                        "gatehouse/plans.yaml" => drop(PlansFile::parse(text, path).unwrap()),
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
                | Change::Fetch(..)
                | Change::Unpack(_)
                | Change::MigrateRegistry,
            ) => {
                assert!(
                    !facts.is_active(BROKER_UNIT),
                    "{} while the broker runs",
                    step.what
                );
                has_data(facts);
            }
            Action::Platform(Change::RestoreRegistry) => {
                assert!(is_first_router, "a live registry is overwritten")
            }
            _ => {}
        }
        assert!(
            self.facts
                .values()
                .filter(|it| it.is_active(BROKER_UNIT))
                .count()
                < 2,
            "two brokers"
        );
    }

    /// Stops after each step in turn and runs again. The secrets must stay, and the broker end up on this host.
    fn assert_resumes(&self, hosts: &[u8], before: &Record, broker: &str) {
        let source = source(hosts);
        for count in 0.. {
            let mut world = self.clone();
            let is_last = world.apply(&source, count).unwrap();
            if let Err(error) = world.apply(&source, usize::MAX) {
                assert!(
                    error.to_string().contains("nothing is restored"),
                    "after {count} steps: {error}"
                );
                world.backup = None;
                world.apply(&source, usize::MAX).unwrap();
            }
            for record in hosts.iter().map(|it| world.record(&format!("e{it}"))) {
                assert!(
                    record.passwords == before.passwords
                        && record.broker.as_deref() == Some(broker)
                        && !record.is_restoring
                );
            }
            assert!(
                world.facts[broker].is_active(BROKER_UNIT),
                "after {count} steps"
            );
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
    let world = World::with(&[2]);
    world.assert_resumes(&[1, 2], &world.record("e2"), "e2");
}

#[test]
fn the_broker_moves_off_a_removed_host() {
    let mut world = World::with(&[1, 2, 3]);
    world.assert_resumes(&[2, 3], &world.record("e1"), "e2");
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
    let mut world = World::with(&[1, 2, 3]);
    let record = world.record("e1");
    let lost = world.facts.remove("e1").unwrap();
    assert!(world.refusal(&[1, 2, 3]).contains("platform restore"));
    world.abandoned.insert("e1".to_owned());
    assert!(world.refusal(&[2, 3]).contains("platform restore"));
    world.backup = Some(record.clone());
    world.assert_resumes(&[2, 3], &record, "e2");

    world.apply(&source(&[2, 3]), usize::MAX).unwrap();
    world.facts.insert("e1".to_owned(), lost);
    (world.backup, world.abandoned) = (None, BTreeSet::new());
    assert!(world.refusal(&[1, 2, 3]).contains("e1 still has a broker"));

    let mut bare = World {
        backup: Some(record.clone()),
        ..World::default()
    };
    bare.assert_resumes(&[4], &record, "e4");
    bare.apply(&source(&[4]), 5).unwrap();
    bare.backup = None;
    assert!(bare.refusal(&[4]).contains("platform restore"));
}
