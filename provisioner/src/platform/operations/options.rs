//! What the operator adds to `platform.yaml` for one run.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::SystemTime;

use anyhow::{Result, ensure};

use super::{audit, outdated, usage};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::plan::action::{PlatformBackup, PlatformChange};
use crate::model::plan::{Action, FieldChange, Plan, View};
use crate::model::problem::{Code, Problem};
use crate::operations::backup::KeyPair;
use crate::phases::etcd::recovery;
use crate::planning::survey::Wanted;
use crate::platform::backup as archive;
use crate::platform::model::{AppliedFile, Record, Source};
use crate::platform::model::{PlatformPart, PlatformRun};
use crate::platform::phases::{report, unrevoked};
use crate::platform::planning::pending::{self, RunMarker};
use crate::platform::planning::review::{Review, Usage};
use crate::platform::planning::rotation::{self, RotationRequest};
use crate::platform::planning::secrets::{self, Secret};
use crate::platform::planning::{edits, state};
use crate::volumes::model::catalog::parse_time;

/// The options of `plan` and `apply` that only the platform has.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Clusters that need not admit a new router before it takes traffic.
    pub skip: Vec<String>,
    /// Accounts that get a new password.
    pub new_passwords: Vec<String>,
    /// Secrets that are replaced.
    pub rotate: BTreeSet<Secret>,
    /// Hosts that are down, and are left as they are.
    pub without: BTreeSet<String>,
    /// Whether those accounts' service bindings are revoked.
    pub revoke_bindings: bool,
    /// Whether the file may undo a change from another machine.
    pub revert: bool,
    /// Whether a round has run, and has enrolled the reinstalled hosts.
    pub(crate) has_run: bool,
    /// Whether the audit log has this run.
    pub(crate) is_logged: bool,
    /// Where lost data comes from.
    pub backup: Option<PlatformBackup>,
    /// The IDs of the orders that a restore adopts although only a retired key proves them. With `None`, such an order stops it.
    pub trusted_orders: Option<Vec<String>>,
}

impl Options {
    /// Puts the record from which a round starts into a platform's view. Fails if the change would lose data.
    pub(crate) fn prepare(&self, view: &mut View<'_>, site: &Site<'_>) -> Result<()> {
        let Some(source) = view.part.platform().map(|it| it.source.clone()) else {
            return Ok(());
        };
        let header = self
            .backup
            .as_ref()
            .map(|it| archive::verify(it, &site.environment.cancel))
            .transpose()?;
        let mut record = state::starting_record(view, &source, header.as_ref())?;
        self.check(view, &source, &record)?;
        for name in &self.new_passwords {
            ensure!(
                record.passwords.contains_key(name),
                "the broker has no account {name}"
            );
        }
        let mut request = RotationRequest {
            secrets: self.rotate.clone(),
            new_passwords: self.new_passwords.clone(),
            revokes_bindings: self.revoke_bindings,
            changes_access: false,
        };
        pending::add_unrecorded_request(view, &record, &mut request);
        if let Some((backup, header)) = self.backup.as_ref().zip(header.as_ref()) {
            if record.routers.is_empty() {
                usage::ensure_lost(site, view, &header.record)?;
            }
            if !self.is_logged {
                site.environment.notice(&format!(
                    "The backup is from {}. Keep the lost hosts off until they are reinstalled.",
                    header.taken
                ));
            }
            let has_backups_secrets = record.operator_token == header.record.operator_token;
            if has_backups_secrets
                && !record.has_broker()
                && !request.secrets.contains(&Secret::Token)
                && let Some(evidence) = outdated::evidence(site, view, &source, backup, header)?
            {
                site.environment.notice(&format!(
                    "The backup's secrets have been replaced: {evidence}. The restore generates new ones, so every account needs its new password."
                ));
                request.secrets = rotation::all_secrets(&source);
            }
        }
        if recovery::survivor(view).is_some() {
            usage::ensure_abandoned_are_off(site, view)?;
        }
        let first = state::platform(view, &source, record.clone()).broker.name;
        let broker = view
            .hosts
            .iter()
            .find(|it| it.host.name == first && record.has_broker());
        let usage = broker.and_then(|it| usage::ask(site, &it.host.name));
        let started = pending::started_file(view, &record);
        let holder = &site.environment.holder;
        let mut reviewed = self.review(&source, &record, started, usage.as_ref(), holder);
        let is_new = self.backup.is_none() && state::recorded(view)?.is_none();
        reviewed
            .problems
            .extend(missing_backups(&source).filter(|_| is_new));
        // Later rounds list the same changes, and need no other serial.
        request.changes_access |= !self.is_logged && self.leaves_out_access(&reviewed.changes);
        if let Some((broker, usage)) = broker.zip(usage.as_ref()).filter(|_| !self.has_run) {
            reviewed.reinstalled =
                usage::reinstalled(site, view, &broker.host.name, &source, usage)?;
            // Only a rotation or a restore changes the key that a leased host must have.
            if record.generation > 0 || !record.rotation.former_ssh_keys.is_empty() {
                reviewed.locked_out = usage::locked_out(site, &broker.host.name, &source, usage);
            }
        }
        if !self.has_run {
            reviewed
                .locked_out
                .extend(unrevoked::listed(view, &source.spec));
        }
        let fleet = broker
            .filter(|_| record.has_shared_broker)
            .and_then(|it| report(site, &it.host.name).ok());
        let used = usage
            .as_ref()
            .map(|it| BTreeSet::from_iter(it.clusters.iter().map(|it| it.account.as_str())));
        let mut changed = record.clone();
        if changed.ssh_key.is_none() {
            let old = header.as_ref().and_then(|it| it.record.ssh_key.clone());
            changed.ssh_key = Some(old.map_or_else(secrets::new_ssh_key, Ok)?);
        }
        changed.absent.extend(self.without.iter().cloned());
        rotation::prepare_round(&mut changed, &request, view, backup_key)?;
        secrets::complete_secrets(&mut changed, &source.spec, used.as_ref(), backup_key);
        record.change(|it| *it = changed);
        // They may have old secrets when they return.
        view.peers.retain(|it| !self.without.contains(&it.name));
        let marker = RunMarker {
            abandon: view.abandoned.clone(),
            skip: self.skip.iter().cloned().collect(),
            request,
            record_serial: record.serial,
            file: reviewed.applied.clone(),
        };
        let platform = state::platform(view, &source, record);
        let run = PlatformRun {
            marker: serde_json::to_string(&marker)?,
            backup: self.backup.clone(),
            backup_time: header
                .as_ref()
                .and_then(|it| parse_time(&it.taken))
                .unwrap_or(0),
            keys: header.map(|it| it.keys).unwrap_or_default(),
            skip: self.skip.clone(),
            trusted_orders: self.trusted_orders.clone(),
            leader: fleet.and_then(|it| Some(it.infrastructure.leader()?.to_owned())),
            without: self.without.clone(),
            ..reviewed
        };
        view.part = PlatformPart { platform, run }.into();
        Ok(())
    }

    fn check(&self, view: &View<'_>, source: &Source, record: &Record) -> Result<()> {
        if !self.rotate.is_empty() {
            ensure!(
                record.has_broker() || record.is_restoring,
                super::NOT_INSTALLED
            );
        }
        if !self.without.is_empty() {
            ensure!(
                record.has_shared_broker && record.broker.is_none() && self.backup.is_none(),
                "--without needs a platform whose brokers already share etcd: bring the host back"
            );
            ensure!(
                2 * view.masters().count() > view.spec.masters.len(),
                "without these hosts etcd has no quorum: bring one back. If they are lost, remove them from the file and use `--abandon HOST` for each"
            );
            let is_left = |it: &config::cluster::Host| !self.without.contains(&it.name);
            ensure!(
                source.spec.routers.iter().any(is_left),
                "--without leaves no router: bring one back, or add an edge host"
            );
        }
        Ok(())
    }

    /// Logs the first plan that is approved.
    pub(crate) fn announce(&mut self, site: &Site<'_>, view: &View<'_>, plan: &Plan) {
        if view.part.platform().is_none() || std::mem::replace(&mut self.is_logged, true) {
            return;
        }
        let name =
            |it: &Secret| clap::ValueEnum::to_possible_value(it).map(|it| it.get_name().to_owned());
        let mut words = vec![match (&self.backup, self.rotate.is_empty()) {
            (Some(_), true) => "platform restore".to_owned(),
            (Some(_), false) => "platform restore --rotate".to_owned(),
            (None, true) => "platform apply".to_owned(),
            (None, false) => format!(
                "platform rotate {}",
                Vec::from_iter(self.rotate.iter().filter_map(name)).join(" ")
            ),
        }];
        words.extend(
            self.new_passwords
                .iter()
                .map(|it| format!("--new-password {it}")),
        );
        words.extend(self.revoke_bindings.then(|| "--revoke-bindings".to_owned()));
        words.extend(self.without.iter().map(|it| format!("--without {it}")));
        words.extend(view.abandoned.iter().map(|it| format!("--abandon {it}")));
        let fields = Vec::from_iter(plan.changes.iter().map(|it| it.field.as_str()));
        words.extend((!fields.is_empty()).then(|| format!("(changes {})", fields.join(", "))));
        audit::record(site, &words.join(" "));
    }

    /// Whether a host is left out of a change of who may log in.
    fn leaves_out_access(&self, changes: &[FieldChange]) -> bool {
        let mut fields = changes.iter().map(|change| &change.field);
        !self.without.is_empty() && fields.any(|field| edits::concerns_access(field))
    }

    /// `started`: the file of an unfinished run, which may be in force on some hosts. `usage`: `None` if the broker has not reported it.
    fn review(
        &self,
        source: &Source,
        record: &Record,
        started: Option<AppliedFile>,
        usage: Option<&Usage>,
        holder: &str,
    ) -> PlatformRun {
        let author = audit::author(holder);
        let (fields, unknown) = (edits::fields(source), Usage::default());
        let review = Review {
            source,
            fields: &fields,
            record,
            usage: usage.unwrap_or(&unknown),
        };
        let mut latest = record.clone();
        if let Some(started) = started {
            latest.set_applied_file(started);
        }
        let since_latest = Review {
            record: &latest,
            ..review
        };
        let mut changes = [since_latest.changes(), review.changes()].concat();
        changes.sort_by(|one, other| one.field.cmp(&other.field));
        changes.dedup_by(|later, first| later.field == first.field);
        let mut problems = review.problems();
        if !self.revert {
            problems.extend(since_latest.reverts(author));
        }
        if usage.is_none() && record.has_broker() && !changes.is_empty() {
            let what = "it cannot be asked, so the changes are not checked against its clusters";
            problems.push(Code::NotChecked.at("broker", false, what));
        }
        for account in self.new_passwords.iter().filter(|_| !self.revoke_bindings) {
            let what = format!(
                "the kubeconfigs of its bindings stay valid: to revoke them, run `provisioner fleet unbind --account {account}`"
            );
            problems.push(Code::Broker.at(format!("account {account}"), false, what));
        }
        if self.rotate.contains(&Secret::Passwords) && !self.revoke_bindings {
            let what = "the kubeconfigs of their bindings stay valid: to revoke them, run `provisioner fleet unbind --account ACCOUNT`";
            problems.push(Code::Broker.at("accounts", false, what));
        }
        if self.rotate.contains(&Secret::Cas) {
            let what = "new client CAs replace their ingress pods twice, so WebSockets and other long connections must reconnect";
            problems.push(Code::Router.at("clusters", false, what));
        }
        if self.rotate.contains(&Secret::Cas) || !record.rotation.ca_stages.is_empty() {
            let routers = source.spec.routers.iter();
            for router in routers.filter(|host| self.without.contains(&host.name)) {
                let what = "it misses the new CAs, so the clusters will reject its router: keep its address out of DNS until `apply` includes it";
                problems.push(Code::Router.at(router.name.clone(), false, what));
            }
        }
        let mut hosts = source.spec.pool.iter().flat_map(|it| &it.value.hosts);
        if self.rotate.contains(&Secret::SshKey)
            && (source.spec.pool.is_none() || hosts.any(|it| it.ssh.key.is_some()))
        {
            let what = "your own keys, and those on a provider's hosts, are not replaced: see \"Secrets\" in docs/operator/platform.md";
            problems.push(Code::Broker.at("ssh-key", source.spec.pool.is_none(), what));
        }
        let mut applied = latest;
        edits::record(
            &mut applied,
            fields,
            author,
            &daemon::timestamp::rfc3339_seconds(SystemTime::now()),
        );
        PlatformRun {
            changes,
            problems,
            applied: Some(AppliedFile {
                fields: applied.fields,
                edits: applied.edits,
            }),
            ..PlatformRun::default()
        }
    }

    /// Forgets what this plan has done, so that the next round does not repeat it.
    pub(crate) fn consume(&mut self, plan: &Plan) {
        // Every plan starts with the record, which has the rest of the rotation.
        self.new_passwords.clear();
        self.rotate.clear();
        if !plan.is_partial {
            (self.backup, self.has_run) = (None, true);
        }
    }

    /// These are only warnings, so that an interrupted command can be repeated.
    pub(crate) fn unused(&self, view: &View<'_>, plan: &Plan) -> Vec<Problem> {
        if view.part.platform().is_none() {
            return Vec::new();
        }
        let rolls_out = plan
            .steps
            .iter()
            .any(|it| matches!(it.action, Action::Platform(PlatformChange::RollOut { .. })));
        let takes_addresses = self.backup.is_some() || recovery::survivor(view).is_some();
        let abandoned = view
            .abandoned
            .iter()
            .filter(|name| !takes_addresses || name.parse::<IpAddr>().is_err())
            .filter(|name| view.leaving.iter().all(|it| it.name != **name));
        let abandoned = abandoned.map(|it| {
            (
                it,
                "`--abandon` has no effect: the platform has no such host",
            )
        });
        let skipped = self
            .skip
            .iter()
            .filter(|_| !rolls_out && view.leaving.is_empty() && !plan.is_partial);
        let skipped = skipped.map(|it| (it, "`--skip` has no effect: the routers do not change"));
        abandoned
            .chain(skipped)
            .map(|(name, what)| Code::Configuration.at(name.clone(), false, what))
            .collect()
    }
}

/// What stops the first `apply` of a platform whose only disk would have the only copy of everything.
pub(crate) fn missing_backups(source: &Source) -> Option<Problem> {
    let what = "a new platform with a single broker needs off-site backups, because one disk would have the only copy of the clusters' backups: \
                set `backups`, or write `backups: none`";
    let is_missing = source.spec.needs_backup_choice();
    is_missing.then(|| Code::Configuration.at("backups", true, what))
}

fn backup_key() -> String {
    KeyPair::generate().identity.to_string()
}

/// Connects to all hosts but those that are left out.
pub(crate) fn connect<'a>(
    wanted: &'a Wanted,
    options: &Options,
    environment: &'a Environment<'a>,
) -> Result<Site<'a>, Error> {
    let (mut site, mut unreachable) = Site::reach(&wanted.spec, Some(&wanted.bundle), environment)?;
    for name in &options.without {
        let host = wanted.spec.hosts().find(|it| it.1.name == *name);
        let (_, host) =
            host.ok_or_else(|| Error::Invalid(format!("the platform file has no host {name}")))?;
        site.disconnect(std::slice::from_ref(host));
        unreachable.remove(name);
    }
    if unreachable.is_empty() {
        return Ok(site);
    }
    let reasons = String::from_iter(
        unreachable
            .iter()
            .map(|(host, reason)| format!("{host}: {reason}\n")),
    );
    Err(Error::Unreachable(format!(
        "{reasons}If a host will return, continue with `--without HOST`. If it is lost, remove it from the file and use `--abandon HOST`."
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::planning::tests::source_of;

    fn source(accounts: &str) -> std::sync::Arc<Source> {
        let example = include_str!("../../../../config/examples/platform.yaml");
        source_of(&format!("{example}accounts: [{accounts}]\n"))
    }

    #[test]
    fn a_single_broker_needs_backups_or_the_word_none() {
        let example = include_str!("../../../../config/examples/platform.yaml");
        let is_refused = |old: &str, new: &str| {
            missing_backups(&source_of(&example.replace(old, new))).is_some_and(|it| it.fatal)
        };
        let second_host = "10.0.0.11}\n  - {name: edge-2, address: 10.0.0.12}\n";
        assert!(is_refused("", ""));
        assert!(!is_refused("#backups: none", "backups: none"));
        assert!(!is_refused("#backups: {", "backups: {"));
        assert!(!is_refused("10.0.0.11}\n", second_host));
        let one_broker = format!("{second_host}internal: [{{name: core, address: 10.0.1.11}}]\n");
        assert!(is_refused("10.0.0.11}\n", &one_broker));
    }

    #[test]
    fn a_file_that_undoes_an_interrupted_edit_is_listed_and_refused() {
        let open = source("{name: admin}");
        let locked = source("{name: admin, locked: true}");
        let record = Record {
            fields: edits::fields(&open),
            ..Record::default()
        };
        let options = Options::default();
        let started = options
            .review(&locked, &record, None, None, "first@a")
            .applied;

        let repeated = options.review(&locked, &record, started.clone(), None, "second@b");
        assert_eq!(
            repeated.changes[0].to_string(),
            "+ accounts[admin].locked: true"
        );
        assert!(repeated.problems.is_empty() && repeated.applied == started);

        let outdated = options.review(&open, &record, started, None, "second@b");
        assert_eq!(
            outdated.changes[0].to_string(),
            "- accounts[admin].locked: true"
        );
        assert!(outdated.problems[0].fatal && outdated.problems[0].what.contains("first@a"));
    }

    #[test]
    fn only_a_host_that_is_left_out_of_a_change_of_access_is_disabled() {
        let record = Record {
            fields: edits::fields(&source("{name: admin}, {name: ops}")),
            ..Record::default()
        };
        let without = Options {
            without: ["edge-3".to_owned()].into(),
            ..Options::default()
        };
        for (accounts, is_change) in [
            ("{name: admin}, {name: ops}", false),
            ("{name: admin}", true),
            ("{name: admin, locked: true}, {name: ops}", true),
        ] {
            let changes = without
                .review(&source(accounts), &record, None, None, "")
                .changes;
            assert_eq!(without.leaves_out_access(&changes), is_change, "{accounts}");
            assert!(!Options::default().leaves_out_access(&changes));
        }
    }
}
