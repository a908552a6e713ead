//! What the operator adds to `platform.yaml` for one run.

use anyhow::{Result, ensure};

use crate::backup::platform as archive;
use crate::host::environment::Environment;
use crate::model::plan::action::{PlatformBackup, PlatformChange};
use crate::model::plan::view::Extras;
use crate::model::plan::{Action, Plan, View};
use crate::model::problem::{Code, Problem};
use crate::operations::backup::KeyPair;
use crate::planning::survey::platform::state;

/// The options of `plan` and `apply` that only the platform has.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Clusters that need not admit a new router before it takes traffic.
    pub skip: Vec<String>,
    /// Accounts that get a new password.
    pub new_passwords: Vec<String>,
    /// Where lost data comes from.
    pub backup: Option<PlatformBackup>,
}

impl Options {
    /// Puts the record from which a round starts into a platform's view. Fails if the change would lose data.
    pub(crate) fn prepare(&self, view: &mut View<'_>, environment: &Environment<'_>) -> Result<()> {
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
        record.change(|it| {
            it.passwords
                .retain(|name, _| !self.new_passwords.contains(name));
            state::complete_secrets(it, &source.spec, || {
                KeyPair::generate().identity.to_string()
            });
        });
        view.platform = Some(state::platform(view, &source, record));
        if let Some(header) = &header {
            environment.notice(&format!(
                "The backup is from {}. Keep the lost hosts off until they are reinstalled.",
                header.taken
            ));
        }
        view.extras = Extras {
            backup: self.backup.clone(),
            keys: header.map(|it| it.keys).unwrap_or_default(),
            skip: self.skip.clone(),
        };
        Ok(())
    }

    /// Forgets what this plan has done, so that the next round does not repeat it.
    pub(crate) fn consume(&mut self, plan: &Plan) {
        self.new_passwords.clear();
        if !plan.is_partial {
            self.backup = None;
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
