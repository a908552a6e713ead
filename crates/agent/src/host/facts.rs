//! What a host says of itself, gathered all at once: nothing here waits for anything else here.

pub(crate) mod certificates;
mod kernel;
pub(super) mod machine;
mod ports;
mod setup;
mod ssh;
mod system;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;

use anyhow::Result;

use super::receipt::Receipt;
use super::tree::Tree;
use super::{call, lock, store, traces, unit, users};
use crate::facts::{CommandFact, Facts, FileFact, Query, UnitFact};
use crate::protocol::limits::MAX_ANSWER_BYTES;
use crate::sha256;

/// How long a command may take. An etcd without a quorum answers nothing.
const COMMAND_SECONDS: u64 = 10;

/// Looks around; changes nothing.
pub(crate) fn gather(tree: &Tree, query: &Query) -> Result<Facts> {
    let made = Receipt::read(tree)?;
    let receipt: Vec<String> = made.files().map(str::to_owned).collect();
    thread::scope(|scope| {
        // First: a clock that is read late, behind all those commands, would seem to be wrong.
        let machine = scope.spawn(|| machine::look(tree));
        let commands: Vec<_> = query
            .commands
            .iter()
            .map(|(name, call)| {
                (
                    name.clone(),
                    scope.spawn(|| call::make(call, COMMAND_SECONDS)),
                )
            })
            .collect();
        let units = scope.spawn(|| units(&query.units));
        let ports = scope.spawn(|| ports::listeners(&query.ports));
        let setup = query.setup.as_ref();
        let setup = setup.map(|it| scope.spawn(|| setup::look(tree, it, &query.units, &made)));
        let mut files = BTreeMap::new();
        for path in query.files.iter().chain(&receipt) {
            if !files.contains_key(path)
                && let Some(fact) = file(&tree.at(path)?, store::sum(path))
            {
                files.insert(path.clone(), fact);
            }
        }
        let certificates = certificates::look(tree, &query.certificates)?;
        Ok(Facts {
            machine: joined(machine),
            setup: setup.map(joined).transpose()?.unwrap_or_default(),
            files,
            receipt,
            certificates,
            authorities: certificates::authorities(tree)?,
            units: joined(units)?,
            sysctls: sysctls(tree, &query.sysctls),
            ports: joined(ports),
            commands: within_budget(commands.into_iter().map(|(name, it)| (name, joined(it)))),
            lock: lock::look(tree)?,
        })
    })
}

/// A tenant can make the cluster's objects large. The largest outputs then count as failed, so that the rest still arrives.
fn within_budget(
    commands: impl Iterator<Item = (String, CommandFact)>,
) -> BTreeMap<String, CommandFact> {
    let size = |fact: &CommandFact| serde_json::to_vec(fact).map_or(0, |it| it.len());
    let mut commands: Vec<_> = commands.map(|it| (size(&it.1), it)).collect();
    commands.sort_by_key(|(size, _)| *size);
    let mut total = 0;
    for (size, (_, fact)) in &mut commands {
        total += *size;
        if total > MAX_ANSWER_BYTES / 4 * 3 {
            *fact = CommandFact {
                status: None,
                stdout: String::new(),
                stderr: "its output is too large".to_owned(),
            };
        }
    }
    commands.into_iter().map(|(_, it)| it).collect()
}

fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    match thread.join() {
        Ok(value) => value,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// What is at a path; a file whose `sum` is known is not read. What cannot be read is there, with a sum that nothing has.
fn file(place: &Path, sum: Option<&str>) -> Option<FileFact> {
    let found = place.symlink_metadata().ok()?;
    Some(if found.is_symlink() {
        let target = fs::read_link(place).unwrap_or_default();
        FileFact::Link(target.to_string_lossy().into_owned())
    } else if found.is_dir() {
        let empty = traces::content(place).is_none();
        FileFact::Folder { empty }
    } else {
        let sha256 = match sum {
            _ if !found.is_file() => String::new(),
            Some(sum) => sum.to_owned(),
            None => File::open(place)
                .and_then(sha256::of_all)
                .unwrap_or_default(),
        };
        FileFact::File {
            sha256,
            mode: found.mode() & 0o7777,
            owner: users::name(found.uid()),
        }
    })
}

fn sysctls(tree: &Tree, names: &[String]) -> BTreeMap<String, String> {
    let read = |name: &String| {
        let place = tree.at(&format!("/proc/sys/{}", name.replace('.', "/")));
        let value = fs::read_to_string(place.ok()?).ok()?;
        Some((name.clone(), value.trim().to_owned()))
    };
    names.iter().filter_map(read).collect()
}

fn units(wanted: &[String]) -> Result<BTreeMap<String, UnitFact>> {
    if wanted.is_empty() {
        return Ok(BTreeMap::new());
    }
    let properties = "--property=Id,LoadState,ActiveState,UnitFileState,StateChangeTimestampMonotonic,\
                      ActiveEnterTimestampMonotonic";
    let mut arguments = vec!["show", properties, "--"];
    arguments.extend(wanted.iter().map(String::as_str));
    let shown = unit::systemctl(&arguments).map_err(|error| {
        match Path::new("/run/systemd/system").exists() {
            true => error,
            false => error.context("it does not run systemd: use Debian 12 or 13"),
        }
    })?;
    // In the order in which they were asked for. `Id` may be another name of theirs.
    let facts = wanted.iter().cloned().zip(shown.split("\n\n"));
    Ok(facts
        .filter_map(|(name, block)| Some((name, understand_unit(block)?)))
        .collect())
}

/// `None`: systemd knows no such unit.
fn understand_unit(block: &str) -> Option<UnitFact> {
    let fields: BTreeMap<&str, &str> = block.lines().filter_map(|it| it.split_once('=')).collect();
    let field = |name: &str| fields.get(name).copied().unwrap_or_default();
    if field("LoadState") == "not-found" {
        return None;
    }
    let state = field("ActiveState").to_owned();
    let since = if state == "active" {
        "ActiveEnterTimestampMonotonic"
    } else {
        "StateChangeTimestampMonotonic"
    };
    Some(UnitFact {
        state,
        enabled: field("UnitFileState").starts_with("enabled"),
        since: field(since).parse().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_understood_and_one_that_is_not_there_is_absent() {
        let active = "Id=ssh.service\nLoadState=loaded\nActiveState=active\nUnitFileState=enabled\n\
                      StateChangeTimestampMonotonic=7\nActiveEnterTimestampMonotonic=5";
        let wanted = UnitFact {
            state: "active".into(),
            enabled: true,
            since: 5,
        };
        assert_eq!(understand_unit(active), Some(wanted));
        assert_eq!(
            understand_unit("LoadState=not-found\nActiveState=inactive"),
            None
        );
    }

    #[test]
    fn files_links_and_folders_are_told_apart() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        fs::write(at("a"), "abc").unwrap();
        std::os::unix::fs::symlink("a", at("b")).unwrap();
        let FileFact::File { sha256, mode, .. } = file(&at("a"), None).unwrap() else {
            panic!("a file");
        };
        assert!(sha256.starts_with("ba7816bf") && mode & 0o600 == 0o600);
        assert_eq!(file(&at("b"), None), Some(FileFact::Link("a".into())));
        assert_eq!(
            file(folder.path(), None),
            Some(FileFact::Folder { empty: false })
        );
        assert_eq!(file(&at("c"), None), None);
    }

    #[test]
    fn items_of_the_store_are_not_read_to_see_that_they_are_there() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        let path = crate::layout::item(&"0".repeat(64));
        tree.make_above(&path).unwrap();
        fs::write(tree.at(&path).unwrap(), "some hundred megabytes").unwrap();
        let fact = file(&tree.at(&path).unwrap(), store::sum(&path));
        assert!(matches!(fact, Some(FileFact::File { sha256, .. }) if sha256 == "0".repeat(64)));
    }

    #[test]
    fn huge_outputs_do_not_take_small_ones_with_them() {
        let commands = [("a", 15 << 20), ("b", 16 << 20), ("c", 10)].map(|(name, bytes)| {
            let fact = CommandFact {
                status: Some(0),
                stdout: "x".repeat(bytes),
                stderr: String::new(),
            };
            (name.to_owned(), fact)
        });
        let kept = within_budget(commands.into_iter()).into_values();
        assert!(kept.map(|it| it.status).eq([Some(0), None, Some(0)]));
    }
}
