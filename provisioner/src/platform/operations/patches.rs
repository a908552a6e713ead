//! Patches and reboots a host of the platform on that host, from a timer.
//!
//! Two hosts never reboot together: each checks the others after it has stopped the services that they check. Of two hosts that
//! tried at the same moment, at least one would therefore back off. Their turns make that rare, and need no lock that a router's
//! host could reach.

mod peers;
mod turns;

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use agent::host::local;
use agent::layout;
use anyhow::{Context as _, Result, ensure};
use broker::decisions::patches::{PLATFORM_WINDOW, Schedule};
use broker::model::clock::{self, Millis};
use broker::model::failure::{Failure, FailureKind};
use broker::model::record::Patches;
use daemon::files::Replacement;
use daemon::process::{self, Background, Outcome};
use serde::{Deserialize, Serialize};

use self::turns::Task;
use crate::model::untrusted;
use crate::phases::security_updates;
use crate::platform::model::patches::{Member, SETTINGS, STATE_DIRECTORY, Settings, TIMER};
use crate::platform::model::{BROKER_UNIT, ROUTER_UNIT};
use crate::platform::phases::RUN_MARKER;

/// What a host records of its updates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    pub patches: Patches,
    /// Whether the last updates were completely installed, and no reboot has followed them.
    may_reboot: bool,
    /// Why the task that was last due has not started.
    pub postponed: Option<String>,
}

impl State {
    fn new(now: Millis) -> Self {
        Self {
            patches: Patches::new(now),
            may_reboot: false,
            postponed: None,
        }
    }

    pub(super) fn path() -> String {
        format!("{STATE_DIRECTORY}/state.json")
    }

    fn save(&self) -> Result<()> {
        let path = Self::path();
        let write = || {
            fs::create_dir_all(STATE_DIRECTORY)?;
            let mut file = Replacement::begin(path.as_ref(), 0o600)?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.finish()
        };
        write().with_context(|| format!("cannot write {path}"))
    }
}

/// Installs the updates or reboots the host, if that is due and the platform can spare it.
pub(crate) fn run() -> Result<()> {
    let text = fs::read(SETTINGS).with_context(|| format!("cannot read {SETTINGS}"))?;
    // serde's error may quote a secret.
    let settings: Settings = serde_json::from_slice(&text)
        .ok()
        .with_context(|| format!("{SETTINGS} is damaged: run `provisioner platform apply`"))?;
    let own = settings.hosts.iter().find(|it| it.name == settings.host);
    let own = own.with_context(|| format!("{SETTINGS} lacks this host"))?;
    let saved: Option<State> = daemon::stored::read_or_report(
        State::path().as_ref(),
        "the schedule of updates starts again",
    );
    let mut state = saved.clone().unwrap_or_else(|| State::new(clock::now()));
    if Schedule::new(settings.window, PLATFORM_WINDOW).is_none() {
        // A failure of updates that are now declined is history.
        state = State::new(state.patches.since);
    }
    if let Some(task) = turns::next(&settings, &state, local::needs_reboot(), clock::now()) {
        let holder = format!("{TIMER} on {}", settings.host);
        let work = || {
            check(&settings, own)?;
            match task {
                Task::Install => install(&settings, &mut state),
                Task::Reboot => reboot(&settings, own, &mut state)?,
            }
            anyhow::Ok(())
        };
        if let Some(result) = local::with_lock(&holder, "platform patch", work)? {
            state.postponed = result.err().map(|it| untrusted::line(&format!("{it:#}")));
        }
    }
    match saved.as_ref() == Some(&state) {
        true => Ok(()),
        false => state.save(),
    }
}

fn check(settings: &Settings, own: &Member) -> Result<()> {
    let mut unfinished = fs::read_dir(layout::unfinished("")).into_iter().flatten();
    ensure!(
        !Path::new(RUN_MARKER).exists() && unfinished.next().is_none(),
        "a change of the platform is unfinished, and may not survive a reboot"
    );
    peers::check_others(settings)?;
    peers::check_from_inside(own)
}

fn install(settings: &Settings, state: &mut State) {
    let is_default = settings.command.is_empty();
    let line = match is_default {
        true => security_updates::command(),
        false => settings.command.clone(),
    };
    let mut command = Command::new(&line[0]);
    command
        .args(&line[1..])
        .env("DEBIAN_FRONTEND", "noninteractive")
        .stdin(Stdio::null());
    let timeout = Duration::from_secs(settings.timeout_seconds);
    let error = match process::run(command, Background::Keep, timeout, || false) {
        Ok(Outcome::Exited(status)) if status.success() => None,
        Ok(Outcome::Exited(status)) => Some(format!("the command ended with {status}")),
        Ok(_) => Some("the command exceeded `maintenance.timeout`".to_owned()),
        Err(error) => Some(format!("the command cannot run: {error}")),
    };
    let is_intact = || output_of(&security_updates::AUDIT).is_ok_and(|it| it.trim().is_empty());
    state.may_reboot = error.is_none() || is_default && is_intact();
    let failure = error.map(|it| Failure::new(FailureKind::Step, it));
    state.patches.record(failure.as_ref(), clock::now());
}

fn reboot(settings: &Settings, own: &Member, state: &mut State) -> Result<()> {
    // The router serves for as long as the broker finishes its steps. etcd hands its leadership over when it stops.
    let units = [(own.has_broker, BROKER_UNIT), (own.has_router, ROUTER_UNIT)];
    let units = Vec::from_iter(
        units
            .into_iter()
            .filter_map(|(has, unit)| has.then_some(unit)),
    );
    let mut stop_and_reboot = || {
        for unit in &units {
            output_of(&["systemctl", "stop", unit])?;
            peers::check_others(settings)?;
        }
        // A host that still needs a reboot afterwards must not reboot again and again.
        (state.may_reboot, state.postponed) = (false, None);
        state.save()?;
        output_of(&["systemctl", "--no-block", "reboot"]).map(drop)
    };
    let result = stop_and_reboot();
    if result.is_err() {
        output_of(&[&["systemctl", "start"], &units[..]].concat())?;
    }
    result
}

fn output_of(line: &[impl AsRef<str>]) -> Result<String> {
    let program = line[0].as_ref();
    let output = Command::new(program)
        .args(line[1..].iter().map(AsRef::as_ref))
        .output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
