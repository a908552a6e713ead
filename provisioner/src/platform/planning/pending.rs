//! What the platform's hosts say remains to be done, and the command that does it. Pure.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::rotation::RotationRequest;
use crate::model::plan::View;
use crate::phases::etcd::{is_asleep, recovery};
use crate::platform::model::{AppliedFile, Record};
use crate::platform::phases::{RUN_MARKER, stored_secrets_serials};

/// The content of [`RUN_MARKER`]: what the next run needs if this one is interrupted.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RunMarker {
    pub abandon: BTreeSet<String>,
    pub skip: BTreeSet<String>,
    /// The secrets that the run replaces.
    pub request: RotationRequest,
    /// The serial from which on the record has that request.
    pub record_serial: u64,
    /// The fields and edits that the record gets at the end of the run.
    pub file: Option<AppliedFile>,
}

/// The name and the marker of each reachable host that has one. An unreadable marker still shows that a run has started.
fn markers<'a>(view: &'a View<'_>) -> impl Iterator<Item = (&'a String, RunMarker)> {
    view.masters().filter_map(|seen| {
        let text = seen.facts.answer(RUN_MARKER)?;
        Some((
            &seen.host.name,
            serde_json::from_str(text).unwrap_or_default(),
        ))
    })
}

/// The file of a run that has started and not finished. A host that was left out may have the marker of a run that has
/// been finished since, so it does not count.
pub(crate) fn started_file(view: &View<'_>, record: &Record) -> Option<AppliedFile> {
    markers(view)
        .filter(|(host, _)| !record.absent.contains(*host))
        .map(|(_, marker)| marker)
        .max_by_key(|marker| marker.record_serial)?
        .file
}

/// Adds the request of a run that was interrupted before any reachable host had it in its record.
pub(crate) fn add_unrecorded_request(
    view: &View<'_>,
    record: &Record,
    request: &mut RotationRequest,
) {
    for (_, marker) in markers(view).filter(|(_, marker)| record.serial < marker.record_serial) {
        request.secrets.extend(marker.request.secrets);
        request.new_passwords.extend(marker.request.new_passwords);
        request.revokes_bindings |= marker.request.revokes_bindings;
        request.changes_access |= marker.request.changes_access;
    }
}

/// A situation that a command resolves.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PendingWork {
    pub situation: Situation,
    pub options: RunMarker,
    /// The hosts of the file that cannot be reached.
    pub unreachable: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Situation {
    /// Most of etcd's members are unreachable, and the one on this host has data.
    LostQuorum {
        survivor: String,
    },
    Restore,
    /// The parts of a rotation that remain.
    Rotation(Vec<String>),
    /// Any other run that has started and not finished.
    Apply,
}

/// The most urgent pending work, if there is any.
pub(crate) fn pending_work(view: &View<'_>, record: &Record) -> Option<PendingWork> {
    let is_reached = |name: &String| view.hosts.iter().any(|seen| seen.host.name == *name);
    let hosts = view.spec.hosts().map(|(_, host)| host.name.clone());
    let unreachable = Vec::from_iter(hosts.filter(|name| !is_reached(name)));
    let marker = markers(view).next().map(|(_, marker)| marker);
    let mut remaining = record.rotation.remaining_work();
    let is_serial_pending = record.has_shared_broker
        && !is_asleep(view)
        && stored_secrets_serials(view)
            .iter()
            .any(|stored| *stored < record.secrets_serial);
    if is_serial_pending {
        remaining.insert(0, "some hosts may accept old passwords".to_owned());
    }
    let situation = match recovery::survivor_without(view, &unreachable) {
        Some(survivor) => Situation::LostQuorum {
            survivor: survivor.host.name.clone(),
        },
        None if record.is_restoring => Situation::Restore,
        None if !remaining.is_empty() => Situation::Rotation(remaining),
        None => marker.as_ref().map(|_| Situation::Apply)?,
    };
    let mut options = marker.unwrap_or_default();
    // A host that has been removed meanwhile needs no flag. An address is one that a restore must ignore.
    options.abandon.retain(|name| {
        name.parse::<std::net::IpAddr>().is_ok() || view.leaving.iter().any(|it| it.name == *name)
    });
    Some(PendingWork {
        situation,
        options,
        unreachable,
    })
}

fn flags<'a>(flag: &str, values: impl IntoIterator<Item = &'a String>) -> String {
    String::from_iter(values.into_iter().map(|value| format!(" --{flag} {value}")))
}

impl RunMarker {
    fn flags(&self) -> String {
        flags("abandon", &self.abandon) + &flags("skip", &self.skip)
    }

    /// The advice to apply with this run's options, and without these hosts.
    pub(crate) fn advise_apply<'a>(
        &self,
        unreachable: impl IntoIterator<Item = &'a String>,
    ) -> String {
        format!(
            "run `provisioner platform apply{}{}`",
            self.flags(),
            flags("without", unreachable)
        )
    }
}

impl PendingWork {
    /// What takes the place of the advice to run a plain `apply`, which would be refused or would forget this work's options.
    pub(crate) fn remedy(&self) -> String {
        match self.situation {
            Situation::LostQuorum { .. } => "recover etcd's quorum first".to_owned(),
            Situation::Restore => "finish the restore first".to_owned(),
            Situation::Rotation(_) | Situation::Apply => {
                self.options.advise_apply(&self.unreachable)
            }
        }
    }
}

impl fmt::Display for PendingWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let options = self.options.flags();
        let apply = self.options.advise_apply(&self.unreachable);
        match &self.situation {
            Situation::LostQuorum { survivor } if self.unreachable.is_empty() => write!(
                f,
                "etcd has no quorum, because only {survivor} has its data: mount or move the others' data back, or {apply} to \
                 recover from that of {survivor}"
            ),
            Situation::LostQuorum { survivor } => write!(
                f,
                "etcd has no quorum without {}, so routers serve their last known routes and no broker works. If those hosts \
                 can return, start them. If they are lost, recover from the data on {survivor}: remove them from the file, and \
                 run `provisioner platform apply{}` (see docs/operator/platform-recovery.md)",
                self.unreachable.join(" and "),
                flags("abandon", &self.unreachable)
            ),
            Situation::Restore => write!(
                f,
                "a restore is running or was interrupted: to finish it, run `provisioner platform restore{options}` with the same backup"
            ),
            Situation::Rotation(remaining) => write!(
                f,
                "a rotation is running or was interrupted, and {}: to finish it, {apply}",
                remaining.join("; ")
            ),
            Situation::Apply => write!(
                f,
                "a change is running or was interrupted: to finish it, {apply}"
            ),
        }
    }
}
