//! What was begun and what was done, on the operator's machine. It decides nothing, since hosts say themselves how they are:
//! it tells whoever comes next where the last run ended. No secret is in it.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::host::environment::Event;
use crate::model::plan::Step;

/// The journal of one run.
#[derive(Debug)]
pub(crate) struct Journal {
    path: PathBuf,
    file: Mutex<File>,
}

/// A line of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Seconds since 1970.
    pub at: u64,
    /// What happened to the step: `begins`, `done`, `failed`; `finished` ends a run.
    pub state: String,
    /// The phase.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub phase: String,
    /// The host.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// The step.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub what: String,
}

impl Journal {
    /// The step at which the last run ended without finishing, if it did.
    #[must_use]
    pub(crate) fn left_at(path: &Path) -> Option<Entry> {
        let text = fs::read_to_string(path).ok()?;
        // The last line may be half written.
        let last = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Entry>(line).ok())
            .next_back()?;
        (last.state != "finished").then_some(last)
    }

    /// Begins a journal in place of the last one.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn begin(path: &Path) -> Result<Self> {
        let context = || format!("write the journal {}", path.display());
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder).with_context(context)?;
        }
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)
            .with_context(context)?;
        Ok(Self {
            path: path.to_owned(),
            file: Mutex::new(file),
        })
    }

    /// Records the start or the end of a step, and ignores other events.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn record(&self, event: &Event<'_>) -> Result<()> {
        match *event {
            Event::StepStarted { step, .. } => self.note("begins", Some(step)),
            Event::StepFinished { step, error: None } => self.note("done", Some(step)),
            Event::StepFinished { step, .. } => self.note("failed", Some(step)),
            _ => Ok(()),
        }
    }

    /// Everything is done.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn finish(&self) -> Result<()> {
        self.note("finished", None)
    }

    fn note(&self, state: &str, step: Option<&Step>) -> Result<()> {
        let entry = Entry {
            at: daemon::timestamp::unix_seconds(SystemTime::now()),
            state: state.to_owned(),
            phase: step.map_or_else(String::new, |step| step.phase.to_owned()),
            host: step.map_or_else(String::new, |step| step.host.clone()),
            what: step.map_or_else(String::new, |step| step.what.clone()),
        };
        let mut line = serde_json::to_string(&entry).context("encode a journal entry")?;
        line.push('\n');
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        file.write_all(line.as_bytes())
            .and_then(|()| file.sync_data())
            .with_context(|| format!("write the journal {}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::{Action, Phase};

    #[test]
    fn a_run_that_did_not_finish_says_where_it_was_left() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/acme.journal");
        assert_eq!(Journal::left_at(&path), None);
        let step = Step::new(Phase::Etcd, "master-1", "join etcd", "", Action::Resize);
        let journal = Journal::begin(&path).unwrap();
        let started = Event::StepStarted {
            step: &step,
            phase: "etcd",
            number: 1,
            total: 1,
        };
        journal.record(&started).unwrap();
        let left = Journal::left_at(&path).unwrap();
        assert_eq!(
            (left.state.as_str(), left.what.as_str()),
            ("begins", "join etcd")
        );
        // Cut off while it was written.
        fs::write(
            &path,
            fs::read_to_string(&path).unwrap() + "{\"at\": 1, \"st",
        )
        .unwrap();
        assert_eq!(Journal::left_at(&path).unwrap(), left);
        let journal = Journal::begin(&path).unwrap();
        let finished = Event::StepFinished {
            step: &step,
            error: None,
        };
        journal.record(&finished).unwrap();
        journal.finish().unwrap();
        assert_eq!(Journal::left_at(&path), None);
    }
}
