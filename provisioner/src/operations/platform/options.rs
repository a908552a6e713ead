//! What the operator adds to `platform.yaml` for one run.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::SystemTime;

use anyhow::{Result, ensure};

use super::usage;
use crate::backup::platform as archive;
use crate::host::site::Site;
use crate::model::plan::action::{PlatformBackup, PlatformChange};
use crate::model::plan::view::Extras;
use crate::model::plan::{Action, Plan, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::platform::{Record, Source};
use crate::operations::backup::KeyPair;
use crate::planning::survey::platform::review::{Review, Usage};
use crate::planning::survey::platform::{edits, state};

/// The options of `plan` and `apply` that only the platform has.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Clusters that need not admit a new router before it takes traffic.
    pub skip: Vec<String>,
    /// Accounts that get a new password.
    pub new_passwords: Vec<String>,
    /// Whether their service bindings are revoked.
    pub revoke_bindings: bool,
    /// Whether the file may undo a change from another machine.
    pub revert: bool,
    /// Whether a round has run, and has enrolled the reinstalled hosts.
    pub(crate) has_run: bool,
    /// Where lost data comes from.
    pub backup: Option<PlatformBackup>,
}

impl Options {
    /// Puts the record from which a round starts into a platform's view. Fails if the change would lose data.
    pub(crate) fn prepare(&self, view: &mut View<'_>, site: &Site<'_>) -> Result<()> {
        let Some(source) = view.platform.as_ref().map(|it| it.source.clone()) else {
            return Ok(());
        };
        let header = self.backup.as_ref().map(archive::verify).transpose()?;
        let mut record = state::starting_record(view, &source, header.as_ref())?;
        for name in &self.new_passwords {
            ensure!(
                record.passwords.contains_key(name),
                "the broker has no account {name}"
            );
        }
        ensure!(
            !self.revoke_bindings || source.has_unbind,
            "the last release's broker is too old for --revoke-bindings: add a release with a new bundle"
        );
        if let Some(header) = &header {
            if record.routers.is_empty() {
                usage::ensure_lost(site, view, &header.record)?;
            }
            site.environment.notice(&format!(
                "The backup is from {}. Keep the lost hosts off until they are reinstalled.",
                header.taken
            ));
        }
        let broker = view
            .hosts
            .iter()
            .find(|it| Some(&it.host.name) == record.broker.as_ref());
        let usage = broker.and_then(|it| usage::ask(site, &it.host.name));
        let mut extras = self.review(&source, &record, usage.as_ref(), &site.environment.holder);
        if let Some((broker, usage)) = broker.zip(usage.as_ref()).filter(|_| !self.has_run) {
            extras.reinstalled = usage::reinstalled(site, broker, &source, usage)?;
        }
        let used = usage
            .as_ref()
            .map(|it| BTreeSet::from_iter(it.clusters.iter().map(|it| it.account.as_str())));
        record.change(|it| {
            if !self.new_passwords.is_empty() {
                it.passwords
                    .retain(|name, _| !self.new_passwords.contains(name));
                it.locked_password.clear();
            }
            state::complete_secrets(it, &source.spec, used.as_ref(), || {
                KeyPair::generate().identity.to_string()
            });
        });
        view.platform = Some(state::platform(view, &source, record));
        view.extras = Extras {
            backup: self.backup.clone(),
            keys: header.map(|it| it.keys).unwrap_or_default(),
            skip: self.skip.clone(),
            unbind: if self.revoke_bindings {
                self.new_passwords.clone()
            } else {
                Vec::new()
            },
            ..extras
        };
        Ok(())
    }

    /// `usage`: `None` if the broker has not reported it.
    fn review(
        &self,
        source: &Source,
        record: &Record,
        usage: Option<&Usage>,
        holder: &str,
    ) -> Extras {
        // Without the process ID.
        let author = holder.split(' ').next().unwrap_or(holder);
        let (fields, unknown) = (edits::fields(source), Usage::default());
        let review = Review {
            source,
            fields: &fields,
            record,
            usage: usage.unwrap_or(&unknown),
        };
        let (changes, mut problems) = (review.changes(), review.problems());
        if !self.revert {
            problems.extend(review.reverts(author));
        }
        if usage.is_none() && record.broker.is_some() && !changes.is_empty() {
            let what = "it cannot be asked, so the changes are not checked against its clusters";
            problems.push(Code::NotChecked.at("broker", false, what));
        }
        for account in self.new_passwords.iter().filter(|_| !self.revoke_bindings) {
            let what = format!(
                "the kubeconfigs of its bindings stay valid: to revoke them, run `provisioner fleet unbind --account {account}`"
            );
            problems.push(Code::Broker.at(format!("account {account}"), false, what));
        }
        let mut applied = record.clone();
        edits::record(
            &mut applied,
            fields,
            author,
            &daemon::timestamp::rfc3339_seconds(SystemTime::now()),
        );
        Extras {
            changes,
            problems,
            applied: Some((applied.fields, applied.edits)),
            ..Extras::default()
        }
    }

    /// Forgets what this plan has done, so that the next round does not repeat it.
    pub(crate) fn consume(&mut self, plan: &Plan) {
        // A partial plan has stored the new passwords, but has not reached the broker.
        if !plan.is_partial || !self.revoke_bindings {
            self.new_passwords.clear();
        }
        if !plan.is_partial {
            (self.backup, self.has_run) = (None, true);
        }
    }

    /// These are only warnings, so that an interrupted command can be repeated.
    pub(crate) fn unused(&self, view: &View<'_>, plan: &Plan) -> Vec<Problem> {
        if view.platform.is_none() {
            return Vec::new();
        }
        let rolls_out = plan
            .steps
            .iter()
            .any(|it| matches!(it.action, Action::Platform(PlatformChange::RollOut { .. })));
        let abandoned = view
            .abandoned
            .iter()
            .filter(|name| self.backup.is_none() || name.parse::<IpAddr>().is_err())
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
            .filter(|_| !rolls_out && view.leaving.is_empty());
        let skipped = skipped.map(|it| (it, "`--skip` has no effect: the routers do not change"));
        abandoned
            .chain(skipped)
            .map(|(name, what)| Code::Configuration.at(name.clone(), false, what))
            .collect()
    }
}
