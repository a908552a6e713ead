//! The operator's commands in the simulation, and the checks of their result.

use std::collections::{BTreeMap, BTreeSet};

use agent::component::Shared;
use agent::facts::Facts;
use agent::{layout, sha256};

use super::hosts::{Host, World};
use crate::model::pki::rotation::after;
use crate::model::plan::View;
use crate::model::plan::action::PlatformBackup;
use crate::model::stack::Stack;
use crate::planning::planner;
use crate::platform::backup::Header;
use crate::platform::model::{PlatformPart, PlatformRun};
use crate::platform::model::{Record, SshKey};
use crate::platform::phases::RUN_MARKER;
use crate::platform::planning::pending::{self, PendingWork, RunMarker, Situation};
use crate::platform::planning::rotation::{self, RotationRequest};
use crate::platform::planning::secrets::{self, Secret};
use crate::platform::planning::state;

/// `apply`, `rotate` or `restore`. It leaves out the hosts that are down.
#[derive(Clone, Default)]
pub(super) struct Command {
    pub request: RotationRequest,
    pub abandon: BTreeSet<String>,
    /// The platform as it was at its backup.
    pub backup: Option<Box<World>>,
}

fn shared_keys(cas: &[u32]) -> BTreeMap<Shared, String> {
    Shared::ALL
        .map(|shared| (shared, format!("{cas:?}")))
        .into()
}

impl World {
    fn newest_record(&self) -> Option<Record> {
        self.hosts
            .values()
            .filter_map(Host::record)
            .max_by_key(|record| record.serial)
    }

    fn with_view<T>(&mut self, action: impl FnOnce(&mut Self, &mut View<'_>) -> T) -> T {
        let source = self.source.clone();
        let spec = &source.spec.edge;
        let mut facts = BTreeMap::<String, Facts>::new();
        for (_, host) in spec.hosts() {
            let new = || {
                let mut host = Host::default();
                host.is_up = true;
                host
            };
            if self
                .hosts
                .entry(host.name.clone())
                .or_insert_with(new)
                .is_up
            {
                facts.insert(host.name.clone(), self.facts_of(&host.name));
            }
        }
        let images = BTreeMap::new();
        let stack = Stack::choose(spec, &images).unwrap();
        let items = [
            "router",
            "provisioner",
            "nodeguard",
            "etcd",
            "etcdctl",
            "etcdutl",
        ]
        .map(|name| {
            (
                name.to_owned(),
                sha256::of(format!("{name} {}", self.release)),
            )
        });
        self.now += 10;
        let mut view = View::new(spec, &stack, &images, &facts, items.into(), self.now);
        view.inventory = view.leaving.clone();
        action(self, &mut view)
    }

    /// What `status` advises.
    pub(super) fn advice(&mut self) -> Option<PendingWork> {
        self.with_view(|_, view| {
            let record = state::recorded(view).unwrap().unwrap_or_default();
            pending::pending_work(view, &record)
        })
    }

    /// Runs a command to its end. `observe` gets each state in which it could be killed.
    pub(super) fn run(&mut self, command: &Command, observe: &mut dyn FnMut(&Self)) {
        let mut command = command.clone();
        for _ in 0..14 {
            if !self.with_view(|world, view| world.round(view, &mut command, observe)) {
                for host in self.hosts.values_mut().filter(|host| host.is_up) {
                    host.texts.remove(RUN_MARKER);
                }
                return;
            }
        }
        panic!("the run does not end; its last step: {}", self.last_step);
    }

    /// Does what `Options::prepare` and the reconciler do. Returns whether there was a step.
    fn round(
        &mut self,
        view: &mut View<'_>,
        command: &mut Command,
        observe: &mut dyn FnMut(&Self),
    ) -> bool {
        let source = self.source.clone();
        let down = self.hosts.iter().filter(|(_, host)| !host.is_up);
        let without = BTreeSet::from_iter(down.map(|(name, _)| name.clone()));
        view.abandoned = command.abandon.clone();
        let header = command.backup.as_ref().map(|world| Header {
            format: 1,
            taken: String::new(),
            record: world.newest_record().unwrap(),
            keys: Shared::ALL
                .map(|shared| (layout::shared(shared).to_owned(), String::new()))
                .into(),
            bundles: BTreeMap::new(),
        });
        let mut record = state::starting_record(view, &source, header.as_ref()).unwrap();
        let mut request = std::mem::take(&mut command.request);
        pending::add_unrecorded_request(view, &record, &mut request);
        record.change(|record| {
            record.ssh_key.get_or_insert_with(|| SshKey {
                private: "first private key".to_owned(),
                public: "first public key".to_owned(),
            });
            record.absent.extend(without.iter().cloned());
            let backup_key = || format!("AGE-{}\n", self.now);
            rotation::prepare_round(record, &request, view, backup_key).unwrap();
            secrets::complete_secrets(record, &source.spec, None, backup_key);
        });
        view.peers.retain(|peer| !without.contains(&peer.name));
        self.choose_cas(view, &record, command);
        let marker = RunMarker {
            abandon: command.abandon.clone(),
            request,
            record_serial: record.serial,
            ..RunMarker::default()
        };
        let run = PlatformRun {
            backup: header.map(|_| PlatformBackup::File {
                file: "file".into(),
                identity: "key".into(),
            }),
            without,
            ..PlatformRun::default()
        };
        let platform = state::platform(view, &source, record);
        view.part = PlatformPart { platform, run }.into();
        let plan = planner::plan(view);
        if plan.is_empty() {
            return false;
        }
        for seen in view.masters() {
            let texts = &mut self.hosts.get_mut(&seen.host.name).unwrap().texts;
            texts.insert(
                RUN_MARKER.to_owned(),
                serde_json::to_string(&marker).unwrap(),
            );
        }
        "the marker".clone_into(&mut self.last_step);
        observe(self);
        for step in &plan.steps {
            self.last_step = format!("{}: {}", step.host, step.what);
            let mut halfway = self.clone();
            if halfway.begin(step, &view.known) {
                halfway.last_step += " (halfway)";
                observe(&halfway);
            }
            self.take(step, &view.known);
            observe(self);
        }
        if !plan.is_partial {
            command.backup = None;
        }
        true
    }

    /// Does what the key store does: it makes the first CAs, takes the backup's, or takes a stage of their rotation.
    fn choose_cas(&mut self, view: &mut View<'_>, record: &Record, command: &Command) {
        let mut make = || {
            self.newest_ca += 1;
            Ok::<_, ()>(self.newest_ca)
        };
        let mut cas = match (&command.backup, view.known.shared.values().next()) {
            (Some(world), _) => world.hosts.values().next().unwrap().cas(),
            (None, Some(list)) => serde_json::from_str(list).unwrap(),
            (None, None) => vec![make().unwrap()],
        };
        if let Some(stage) = record.ca_stage() {
            let is_newest_first = cas.is_sorted_by(|one, next| one > next);
            cas = after(stage.into(), cas, is_newest_first, make).unwrap();
        }
        view.known.shared = shared_keys(&cas);
    }

    /// Follows the advice of `status`, lets the hosts that are down return, and applies again if one of them was left out.
    pub(super) fn recover(&mut self, interrupted: &Command) {
        if let Some(work) = self.advice() {
            let is_restore = work.situation == Situation::Restore || self.newest_record().is_none();
            let command = Command {
                request: RotationRequest::default(),
                abandon: work.options.abandon,
                backup: interrupted.backup.clone().filter(|_| is_restore),
            };
            self.run(&command, &mut |_| {});
            let advice = self.advice().map(|work| work.to_string());
            assert_eq!(advice, None, "the advice does not help");
        }
        self.switch_on_all();
        let record = self.newest_record().unwrap();
        for (name, host) in &self.hosts {
            let own = host.record().unwrap();
            let is_disabled = self
                .stored_serials()
                .iter()
                .all(|stored| *stored > own.secrets_serial);
            let is_current =
                own.passwords == record.passwords && own.operator_token == record.operator_token;
            assert!(is_current || is_disabled, "{name} accepts replaced secrets");
        }
        if !record.absent.is_empty() || self.advice().is_some() {
            self.run(&Command::default(), &mut |_| {});
        }
    }

    pub(super) fn stored_serials(&self) -> [u64; 2] {
        ["/gatehouse/", "/gatehouse-broker/"].map(|prefix| {
            let value = self.store.get(&format!(
                "{prefix}{}",
                config::platform::secrets_serial::KEY
            ));
            value.map_or(0, |text| text.parse().unwrap())
        })
    }

    /// Checks that the platform is settled, and describes it without the values that are random or depend on the time.
    pub(super) fn summary(&mut self, before: &Self) -> String {
        self.run(&Command::default(), &mut |world| {
            panic!("a step is left: {}", world.last_step)
        });
        let record = self.newest_record().unwrap();
        assert_eq!(self.stored_serials(), [record.secrets_serial; 2]);
        let mut voters = Vec::from_iter(
            self.members
                .iter()
                .filter(|it| !it.is_learner)
                .map(|it| &it.host),
        );
        voters.sort();
        let is_new_generation = before
            .newest_record()
            .is_some_and(|old| old.generation < record.generation);
        let mut summary = format!(
            "voters {voters:?}, routers {:?}, new generation {is_new_generation}\n",
            record.routers
        );
        for (name, host) in &self.hosts {
            assert!(
                host.record().as_ref() == Some(&record),
                "{name} has another record"
            );
            assert_eq!(
                host.cas(),
                self.clusters.cas,
                "the clusters trust other CAs than {name}"
            );
            for (unit, files) in &host.loaded {
                for (path, loaded) in files {
                    assert_eq!(
                        host.facts.files.get(path),
                        Some(loaded),
                        "{unit} on {name} runs with an old {path}"
                    );
                }
            }
            summary += &format!("{name}: {:?}\n", host.facts.units.keys());
        }
        summary
    }

    pub(super) fn assert_revoked(&self, before: &Self, request: &RotationRequest) {
        let Some(old) = before.newest_record() else {
            return;
        };
        let new = self.newest_record().unwrap();
        let is_anywhere = |secret: &str| {
            let mut texts = self.hosts.values().flat_map(|host| host.texts.values());
            texts.any(|text| text.contains(secret))
        };
        let old_ca = before.hosts.values().next().unwrap().cas()[0];
        for secret in rotation::all_secrets(&self.source) {
            let works = match secret {
                Secret::Passwords => is_anywhere(&old.passwords["admin"]),
                Secret::Token => is_anywhere(old.operator_token.split('_').nth(1).unwrap()),
                Secret::Cas => {
                    self.clusters.cas.contains(&old_ca)
                        || self.clusters.client_ca <= before.client_ca
                }
                Secret::SshKey => self
                    .pool_keys
                    .contains(&old.ssh_key.as_ref().unwrap().public),
                Secret::BackupKey => new.backup_key.lines().next() == old.backup_key.lines().next(),
                Secret::AcmeKey => new.acme_key.lines().next() == old.acme_key.lines().next(),
            };
            assert_eq!(
                works,
                !request.secrets.contains(&secret),
                "the old {secret:?}"
            );
        }
        assert_eq!(self.pool_keys, [new.ssh_key.unwrap().public].into());
        assert!(self.bindings.is_empty() || !request.revokes_bindings);
    }
}
