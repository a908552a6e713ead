//! Undoing the receipt: first what runs, then what it has made, then files.
//!
//! A step that fails does not keep the others from being done. The receipt stays until all of them have succeeded, and
//! a reset can be asked for again.

mod directories;
mod mounts;
mod network;
mod processes;
mod volumes;

use std::fs;
use std::path::Path;

use super::receipt::{self, Before, Made, Receipt};
use super::tree::{self, Tree};
use super::{files, rules, run, unit};
use crate::component::Trace;
use crate::layout;
use crate::protocol::{Command, Failure};

/// How long a component's own command may take.
const UNDO_SECONDS: u64 = 60;

/// Removes everything that was made, and nothing else. Says what.
///
/// # Errors
/// Everything that could not be removed, at once.
pub(crate) fn reset(tree: &Tree) -> Result<Vec<String>, Failure> {
    let receipt = Receipt::read(tree)?;
    let mut removed = Vec::new();
    let mut failures = Vec::new();
    let mut log = String::new();
    let mut note = |result: anyhow::Result<Vec<String>>| match result {
        Ok(done) => removed.extend(done),
        Err(error) => failures.push(format!("{error:#}")),
    };
    let traces = || {
        receipt.made.iter().rev().filter_map(|it| match it {
            Made::Trace {
                trace,
                stays,
                found,
            } => Some((trace, *stays, found)),
            _ => None,
        })
    };
    let units = units(&receipt);
    for name in &units {
        let group = processes::group_of(name);
        match unit::stop_for_good(name) {
            Ok(()) => note(Ok(vec![(*name).to_owned()])),
            Err(failure) => {
                log.push_str(&failure.log);
                note(Err(anyhow::anyhow!(failure.error)));
            }
        }
        // What a unit leaves running, as runtimes do with their containers.
        if let Some(group) = group {
            note(processes::end(|it| {
                it == group || it.starts_with(&format!("{group}/"))
            }));
        }
    }
    for (trace, ..) in traces() {
        match trace {
            Trace::Undo(line) => note(undo(line)),
            Trace::Processes(prefix) => {
                let is_own = |it: &str| it.split('/').any(|it| it.starts_with(prefix.as_str()));
                note(processes::end(is_own));
                processes::remove_groups(prefix);
            }
            _ => {}
        }
    }
    note(remove_rules(&receipt));
    // Before the devices, which tell flannel's backend.
    for (trace, _, found) in traces() {
        if let Trace::Routes(into) = trace {
            note(network::remove_routes(into, &found.routes));
        }
    }
    for (trace, ..) in traces() {
        if let Trace::Device(name) = trace {
            note(network::remove_device(name));
        }
    }
    for (trace, stays, found) in traces() {
        if let Trace::Folder(path) = trace {
            note(directories::remove(
                tree,
                path,
                stays,
                found.directory.as_deref(),
            ));
        }
    }
    for made in receipt.made.iter().rev() {
        match made {
            Made::File { path, saved } => {
                note(
                    files::undo(tree, path, *saved)
                        .map(|it| it.then(|| path.clone()).into_iter().collect()),
                );
            }
            Made::Folder(path) => drop(files::remove_folder(tree, path)),
            _ => {}
        }
    }
    if !units.is_empty() {
        note(unit::systemctl(&["daemon-reload"]).map(|_| Vec::new()));
    }
    if !failures.is_empty() {
        let error = failures.join("\n");
        return Err(Failure { error, log });
    }
    forget(tree)?;
    Ok(removed)
}

/// Units in the order in which they are stopped: the last one that was started first, then those that came with others.
fn units(receipt: &Receipt) -> Vec<&str> {
    let started = receipt.made.iter().rev().filter_map(|it| match it {
        Made::Unit(name) => Some(name.as_str()),
        _ => None,
    });
    let mut units: Vec<&str> = started.collect();
    for path in receipt.files() {
        let name = path.strip_prefix(layout::UNITS);
        let name = name.and_then(|it| it.strip_prefix('/'));
        // Drop-ins of other units lie in folders.
        if let Some(name) = name.filter(|it| !it.contains('/') && !units.contains(it)) {
            units.push(name);
        }
    }
    units
}

/// What nobody has changed bears no trace of being looked at, either: the agent itself was sent, and goes.
pub(crate) fn leave_no_trace(tree: &Tree) {
    let has_receipt = tree.at(&receipt::path()).is_ok_and(|it| it.exists());
    let own = std::env::current_exe().unwrap_or_default();
    if !has_receipt && own.starts_with(layout::STORE) {
        let _ = fs::remove_file(own);
        remove_own_folders(tree);
    }
}

/// The receipt goes last.
fn forget(tree: &Tree) -> anyhow::Result<()> {
    let credentials = tree.at(layout::CREDENTIALS)?;
    if credentials.is_dir() {
        for entry in fs::read_dir(&credentials)? {
            fs::remove_file(entry?.path())?;
        }
        fs::remove_dir(credentials)?;
    }
    tree::remove_file(&tree.at(&receipt::path())?)?;
    files::remove_folder(tree, layout::STATE);
    remove_own_folders(tree);
    Ok(())
}

/// Those that are made before there is a receipt.
fn remove_own_folders(tree: &Tree) {
    for folder in [layout::STORE, layout::BIN] {
        files::remove_folder(tree, folder);
    }
    if let Some(above) = Path::new(layout::STORE).parent().and_then(Path::to_str) {
        files::remove_folder(tree, above);
    }
}

fn undo(line: &[String]) -> anyhow::Result<Vec<String>> {
    let command = Command {
        line: line.to_vec(),
        seconds: UNDO_SECONDS,
        ..Command::default()
    };
    let line = line.join(" ");
    match run::try_run(&command, || false) {
        Ok(fact) if fact.status != Some(0) => anyhow::bail!("`{line}`: {}", run::complaint(&fact)),
        // A program that is gone was the last step of an earlier attempt, or never came.
        Ok(_) | Err(_) => Ok(vec![format!("`{line}`")]),
    }
}

fn remove_rules(receipt: &Receipt) -> anyhow::Result<Vec<String>> {
    let (mut chains, mut networks) = (Vec::new(), Vec::new());
    let mut before: Option<Before> = None;
    for made in &receipt.made {
        match made {
            Made::Trace { trace, .. } => match trace {
                Trace::Chains(prefix) => chains.push(prefix.clone()),
                Trace::Rules(network) => networks.push(network.clone()),
                _ => {}
            },
            Made::Rules(found) => match &mut before {
                // The first look was before anything ran; later ones add the rules of their networks.
                Some(before) => before.rules.extend(found.rules.iter().cloned()),
                None => before = Some(found.clone()),
            },
            _ => {}
        }
    }
    match before {
        Some(before) => rules::remove(&chains, &networks, &before),
        None => Ok(Vec::new()),
    }
}
