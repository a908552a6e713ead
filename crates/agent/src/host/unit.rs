//! Units, by systemctl.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};

use super::receipt::{Made, Receipt};
use super::run;
use super::tree::Tree;
use crate::layout;
use crate::protocol::{Command, Failure, UnitAction};

/// systemd's own limits end a start or stop sooner.
const PATIENCE_SECONDS: u64 = 300;

/// Units that systemd may know in an older version. Looking at all units again takes it longer than anything else here, so it is
/// only asked to where it has to.
#[derive(Debug, Default)]
pub(crate) struct Stale {
    /// Units of which a file was written or removed.
    units: BTreeSet<String>,
    /// Whether those are among them that an earlier agent may have left undone.
    is_complete: bool,
}

impl Stale {
    /// A file has changed.
    pub(crate) fn note(&mut self, path: &str) {
        let Some(name) = path.strip_prefix(layout::UNITS) else {
            return;
        };
        let name = name.trim_start_matches('/').split('/').next();
        let name = name.unwrap_or_default();
        // The folder of its drop-ins.
        let name = name.strip_suffix(".d").unwrap_or(name);
        self.units.insert(name.to_owned());
    }

    /// Has systemd read what it knows otherwise. A unit that it did not know is read when somebody asks for it.
    fn refresh(&mut self, receipt: &Receipt) -> Result<()> {
        if !self.is_complete {
            receipt.files().for_each(|it| self.note(it));
            self.is_complete = true;
        }
        if self.units.is_empty() {
            return Ok(());
        }
        let properties = "--property=LoadState,NeedDaemonReload,FragmentPath";
        let mut arguments = vec!["show", properties, "--"];
        arguments.extend(self.units.iter().map(String::as_str));
        if !systemctl(&arguments).is_ok_and(|it| is_current(&it)) {
            systemctl(&["daemon-reload"])?;
        }
        self.units.clear();
        Ok(())
    }
}

/// Whether all units that are shown are loaded from their files of now. systemd does not notice that a new file shadows the
/// distribution's, from which it has loaded a unit.
fn is_current(shown: &str) -> bool {
    let lines = || shown.lines().filter(|it| !it.is_empty());
    let own = format!("FragmentPath={}/", layout::UNITS);
    lines()
        .all(|it| matches!(it, "LoadState=loaded" | "NeedDaemonReload=no") || it.starts_with(&own))
}

/// Brings a unit into a state.
pub(crate) fn act(
    tree: &Tree,
    name: &str,
    action: UnitAction,
    stale: &mut Stale,
    stop: impl FnMut() -> bool,
) -> Result<(), Failure> {
    let mut receipt = Receipt::read(tree)?;
    stale.refresh(&receipt)?;
    if action == UnitAction::Stop {
        stop_for_good(name)?;
        return Ok(reload_if_shown_as(name, "enabled")?);
    }
    let before = receipt.clone();
    receipt.note(Made::Unit(name.to_owned()));
    if receipt != before {
        receipt.store(tree)?;
    }
    // Without another reload of everything.
    systemctl(&["--quiet", "--no-reload", "enable", name])?;
    reload_if_shown_as(name, "disabled")?;
    // One that failed too often is not started again before this. It fails for those that are not loaded.
    let _ = systemctl(&["reset-failed", name]);
    let verb = match action {
        UnitAction::Restart => "restart",
        _ => "start",
    };
    let fact = run::run(&command(&[verb, name]), stop);
    if fact.status == Some(0) {
        return Ok(());
    }
    Err(Failure {
        error: format!("{name} failed to {verb}: {}", run::complaint(&fact)),
        log: last_lines(name),
    })
}

/// systemd caches whether a unit is enabled for as long as another unit refers to it.
fn reload_if_shown_as(name: &str, outdated: &str) -> Result<()> {
    if systemctl(&["show", "--property=UnitFileState", "--value", name])?.trim() == outdated {
        systemctl(&["daemon-reload"])?;
    }
    Ok(())
}

/// Disables and stops a unit; one that is not there is no failure.
pub(crate) fn stop_for_good(name: &str) -> Result<(), Failure> {
    if !exists(name)? {
        return Ok(());
    }
    let _ = systemctl(&["--quiet", "--no-reload", "disable", name]);
    systemctl(&["stop", name]).map_err(|error| Failure {
        error: format!("{error:#}"),
        log: last_lines(name),
    })?;
    // A failed unit would be listed for ever.
    let _ = systemctl(&["reset-failed", name]);
    Ok(())
}

/// The last lines of a unit's journal.
pub(crate) fn last_lines(name: &str) -> String {
    let line = [
        "journalctl",
        "--no-pager",
        "--output=short-iso",
        "--lines=20",
        "--unit",
        name,
    ];
    run::system(&line, 10).unwrap_or_else(|error| format!("(no journal: {error})"))
}

pub(crate) fn systemctl(arguments: &[&str]) -> Result<String> {
    let fact = run::run(&command(arguments), || false);
    match fact.status {
        Some(0) => Ok(fact.stdout),
        _ => Err(anyhow!(
            "systemctl {}: {}",
            arguments.join(" "),
            run::complaint(&fact)
        )),
    }
}

fn exists(name: &str) -> Result<bool> {
    let state = systemctl(&["show", "--property=LoadState", "--value", name])?;
    Ok(state.trim() != "not-found")
}

fn command(arguments: &[&str]) -> Command {
    let line = ["systemctl"].iter().chain(arguments);
    Command {
        line: line.map(|&it| it.to_owned()).collect(),
        seconds: PATIENCE_SECONDS,
        ..Command::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_is_asked_about_units_whose_files_have_changed() {
        let mut stale = Stale::default();
        for path in [
            "/etc/systemd/system/etcd.service",
            "/etc/systemd/system/nginx.service.d/more.conf",
            "/etc/etcd/member.env",
        ] {
            stale.note(path);
        }
        assert!(stale.units.iter().eq(["etcd.service", "nginx.service"]));
        let shown = "LoadState=loaded\nNeedDaemonReload=no\nFragmentPath=/etc/systemd/system/etcd.service\n";
        assert!(is_current(&format!("{shown}\n{shown}")));
        for other in [
            "NeedDaemonReload=yes\n",
            "LoadState=not-found\n",
            "FragmentPath=/lib/systemd/system/containerd.service\n",
        ] {
            assert!(!is_current(&format!("{shown}\n{other}")));
        }
    }
}
