//! Does what a plan says.

pub(crate) mod journal;
pub(crate) mod restore;
mod setbacks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use agent::component::{Component, Content, File};
use agent::layout;
use agent::layout::unfinished;
use agent::protocol::{NewFile, Request, Source, UnitAction};
use anyhow::{Context as _, Result};
use journal::Journal;

use self::setbacks::Consequence;
pub(crate) use self::setbacks::Setbacks;
use crate::host::environment::Event;
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
use crate::model::plan::{Action, Change, Phase, Plan, Step, names};
use crate::model::target::Remedy;
use crate::phases::{
    addons, etcd, guard, ingress, maintenance, nodes, packages, pod_security, registry, removal,
    security_updates, sizes, wireguard,
};
use crate::planning::survey::enrolment::prepare_pool_host;
use crate::{platform, volumes};

/// How long a component may take to work after its start.
const START_SECONDS: u64 = 120;
/// How many hosts receive the bundle, or join as workers, at the same time. They share the provisioner's line and the API servers.
const MAX_PARALLEL_INSTALLS: usize = 20;

/// Does all steps in their order; those that may, on all hosts at once. Failures that [`Setbacks`] tolerates are noted there and
/// in [`Site::skipped`].
///
/// # Errors
/// Any other first failure of each host. What was begun elsewhere at the same time is finished; nothing else is begun.
pub(crate) fn execute(
    site: &Site<'_>,
    keys: &KeyStore,
    plan: &Plan,
    journal: &Journal,
    setbacks: &mut Setbacks,
) -> Result<(), Error> {
    let round = Round {
        site,
        keys,
        plan,
        journal,
        started: AtomicUsize::new(0),
    };
    site.environment.emit(&Event::RoundStarted(plan));
    let end = round.run(setbacks);
    site.environment.emit(&Event::RoundFinished);
    end
}

/// One plan while it runs.
struct Round<'a> {
    site: &'a Site<'a>,
    keys: &'a KeyStore,
    plan: &'a Plan,
    journal: &'a Journal,
    started: AtomicUsize,
}

impl Round<'_> {
    fn run(&self, setbacks: &mut Setbacks) -> Result<(), Error> {
        let Self { site, plan, .. } = self;
        let is_cancelled = || site.environment.cancel.is_cancelled();
        let mut steps = plan.steps.as_slice();
        while let Some(first) = steps.first() {
            let together = |step: &&Step| {
                !step.alone && (step.phase_id, step.turn) == (first.phase_id, first.turn)
            };
            let count = match first.alone {
                true => 1,
                false => steps.iter().take_while(together).count(),
            };
            let (batch, rest) = steps.split_at(count);
            let allowed = batch.iter().filter(|it| setbacks.allows(it));
            let mut fatal = Vec::new();
            for (step, error) in self.run_batch(allowed) {
                let message = format!("{}: {error}", step.host);
                match setbacks.failed(plan, step, &message) {
                    _ if is_cancelled() => fatal.push(Error::Cancelled(message)),
                    Consequence::Stop => fatal.push(error.with_message(message)),
                    Consequence::SkipHost if step.despite_skip => {
                        site.give_up(&step.host, &error.to_string())
                    }
                    Consequence::SkipHost => site.skip(&step.host, &error.to_string()),
                    Consequence::Continue => {}
                }
            }
            let join = |first: Error, next: Error| first.followed_by(&next.to_string());
            if let Some(error) = fatal.into_iter().reduce(join) {
                return Err(error);
            }
            for step in batch.iter().filter(|it| site.is_skipped(&it.host)) {
                setbacks.skipped(step);
            }
            steps = rest;
        }
        Ok(())
    }

    /// Returns the first failure of each host.
    fn run_batch<'a>(&self, batch: impl Iterator<Item = &'a Step>) -> Vec<(&'a Step, Error)> {
        let mut steps: BTreeMap<String, Vec<&Step>> = BTreeMap::new();
        for step in batch {
            steps.entry(step.host.clone()).or_default().push(step);
        }
        let hosts: Vec<String> = steps.keys().cloned().collect();
        // In other phases, a host's step may wait for those of the other hosts.
        let is_independent = |step: &&Step| matches!(step.phase_id, Phase::Bundle | Phase::Workers);
        let at_once = match steps.values().flatten().all(is_independent) {
            true => MAX_PARALLEL_INSTALLS,
            false => hosts.len(),
        };
        let failures = hosts.chunks(at_once).flat_map(|hosts| {
            self.site.on_all(hosts, |host| {
                let mut steps = steps[host].iter();
                steps.find_map(|step| Some((*step, self.run_step(step).err()?)))
            })
        });
        failures.flatten().collect()
    }

    fn run_step(&self, step: &Step) -> Result<(), Error> {
        let (site, Step { what, .. }) = (self.site, step);
        if site.environment.cancel.is_cancelled() {
            return Err(Error::Cancelled(format!("interrupted before: {what}")));
        }
        if !site.takes(step) {
            return Ok(());
        }
        self.report(&Event::StepStarted {
            step,
            phase: step.phase_id.display_name(),
            number: self.started.fetch_add(1, Ordering::Relaxed) + 1,
            total: self.plan.steps.len(),
        })?;
        let end = try_binaries(site, step)
            .map_err(Error::from)
            .and_then(|()| {
                act(site, self.keys, step)
                    .with_context(|| what.clone())
                    .map_err(|error| advise(site, step, error.into()))
            });
        let error = end.as_ref().err();
        self.report(&Event::StepFinished { step, error })?;
        end
    }

    /// Passes an event to both listeners: the caller's sink and the journal.
    fn report(&self, event: &Event<'_>) -> Result<()> {
        self.site.environment.emit(event);
        self.journal.record(event)
    }
}

/// Runs the trials of the binaries that a step replaces.
fn try_binaries(site: &Site<'_>, step: &Step) -> Result<()> {
    let Action::Component(component, change) = &step.action else {
        return Ok(());
    };
    for (path, command) in &component.trials {
        let is_replaced = change.replaced.iter().any(|it| it.0 == *path);
        let file = change
            .write
            .iter()
            .find(|it| is_replaced && it.path == *path);
        let Some(Content::Item(name)) = file.map(|it| &it.content) else {
            continue;
        };
        let item = site.bundle.and_then(|it| it.item(name));
        let item = item.with_context(|| format!("the bundle lacks {name}"))?;
        let binary = agent::layout::item(&item.sha256);
        let line = Vec::from_iter(command.iter().chain([&binary]).map(String::as_str));
        site.run(&step.host, &line, "").with_context(|| {
            format!("the bundle's {name} does not work on {}, so it was not installed: use another bundle", step.host)
        })?;
    }
    Ok(())
}

/// Adds what to type next to an error.
fn advise(site: &Site<'_>, step: &Step, error: Error) -> Error {
    let Action::Component(component, change) = &step.action else {
        return error;
    };
    let Some((unit, host)) = component.unit.zip(site.host(&step.host).ok()) else {
        return error;
    };
    let log = site.ssh_line(host, &format!("journalctl --unit {unit}"));
    let mut advice = format!(
        "  full log: {log}\n  to resume: {}",
        site.advise(Remedy::Apply)
    );
    if !change.replaced.is_empty() {
        let links = change.replaced.iter();
        let links: Vec<String> = links
            .map(|(path, old)| format!("ln -sfn {old} {path}"))
            .collect();
        let links = links.join(" && ");
        advice += &format!(
            "\n  to roll back, run as root on {}: {links} && systemctl restart {unit}",
            host.name
        );
    }
    error.followed_by(&advice)
}

fn act(site: &Site<'_>, keys: &KeyStore, step: &Step) -> Result<()> {
    let host = &step.host;
    match &step.action {
        Action::Install(missing) => packages::run(site, host, missing),
        Action::Send(items) => site.send(host, items),
        Action::Component(component, change) => install(site, keys, host, component, change),
        Action::Stop(unit) => site.stop(host, unit),
        Action::Restart(unit) => site.unit(host, unit, UnitAction::Restart),
        Action::ConfirmGuard => guard::confirm(site, host),
        Action::WireGuard(change) => wireguard::run(site, host, change),
        Action::Etcd(change) => etcd::run(site, keys, host, change),
        Action::Manifest(manifest) => addons::run(site, manifest),
        Action::RemoveManifest(manifest) => addons::remove(site, manifest),
        Action::LabelPrivilegedNamespaces { is_meshed } => pod_security::label(site, *is_meshed),
        Action::Ingress(change) => ingress::run(site, host, change),
        Action::Addon(name, change) => crate::installers::run(site, name, change),
        Action::Node(change) => nodes::run(site, host, change),
        Action::Volume(change) => volumes::phases::run(site, host, change),
        Action::Resize => sizes::run(site, host),
        Action::Patch => security_updates::run(site, host),
        Action::Maintain(what) => maintenance::run(site, host, what),
        Action::Platform(change) => platform::phases::run(site, host, change, prepare_pool_host),
        Action::Registry(change) => registry::run(site, host, change),
        Action::Reset(role) => {
            removal::confirm(site, *role, host)?;
            site.call(host, Request::Reset).map(drop)
        }
    }
}

/// Puts a component's files in place, starts it and waits until it works. Until then it is noted as unfinished, so that a
/// later run does not take new files for a new process.
fn install(
    site: &Site<'_>,
    keys: &KeyStore,
    host: &str,
    component: &Component,
    change: &Change,
) -> Result<()> {
    let note = unfinished(component.name);
    if !component.leaves.is_empty() {
        site.call(host, Request::Leaves(component.leaves.clone()))?;
    }
    let marker = |name: &str| NewFile {
        path: unfinished(name),
        mode: 0o644,
        owner: None,
        source: Source::Text(String::new()),
    };
    let marked = [component.name]
        .into_iter()
        .chain(change.outdates.iter().copied());
    let mut files = Vec::from_iter(marked.map(marker));
    for file in &change.write {
        files.push(new_file(site, keys, file)?);
    }
    for certificate in &change.issue {
        let pair = keys.keyring(site)?.issue(certificate)?;
        for (ending, mode, text) in [
            ("key", 0o600, pair.key.to_string()),
            ("crt", 0o644, pair.certificate),
        ] {
            files.push(NewFile {
                path: format!("{}.{ending}", certificate.stem),
                mode,
                owner: certificate.owner.map(str::to_owned),
                source: Source::Text(text),
            });
        }
    }
    site.write(host, files)?;
    for command in &component.commands {
        let line: Vec<&str> = command.iter().map(String::as_str).collect();
        site.run(host, &line, "")?;
    }
    if let Some(unit) = component.unit {
        let action = match change.restart {
            true => UnitAction::Restart,
            false => UnitAction::Start,
        };
        site.unit(host, unit, action)?;
    }
    if let Some(probe) = &component.ready {
        let wait = Request::Wait {
            what: format!("{} to be healthy", names::standard(component.name)),
            probe: probe.clone(),
            unit: component.unit.map(str::to_owned),
            seconds: START_SECONDS,
        };
        site.call(host, wait)?;
    }
    let done = [&change.remove[..], &[note]].concat();
    site.call(host, Request::Remove(done)).map(drop)
}

fn new_file(site: &Site<'_>, keys: &KeyStore, file: &File) -> Result<NewFile> {
    let source = match &file.content {
        Content::Text(text) => Source::Text(text.clone()),
        Content::Item(item) => {
            let found = site.bundle.and_then(|it| it.item(item));
            let found = found.with_context(|| format!("the bundle lacks {item}"))?;
            Source::Item(found.sha256.clone())
        }
        Content::Shared(shared) => {
            assert_eq!(layout::shared(*shared), file.path);
            assert_eq!(shared.mode(), file.mode);
            Source::Text(keys.keyring(site)?.text(*shared).to_owned())
        }
    };
    Ok(NewFile {
        path: file.path.clone(),
        mode: file.mode,
        owner: file.owner.map(str::to_owned),
        source,
    })
}
