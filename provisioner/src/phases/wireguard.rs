//! WireGuard between the hosts: each generates its key, gets the others' public keys, and connects to them.
//! [`plan::isolation`](crate::model::plan::isolation) chooses the stage.

use std::time::Duration;

use agent::isolation::{Isolation, Stage};
use agent::layout;
use agent::protocol::{NewFile, Request, Source};
use anyhow::{Context as _, Result, ensure};

use super::Phase;
use crate::host::site::Site;
use crate::model::plan::action::WireGuardChange as Change;
use crate::model::plan::{Action, Plan, Seen, Step, View, difference};
use crate::model::render::wireguard::{
    self, KEYS, Keys, PORT, REPORT, Report, SETTINGS, STATE, UNIT,
};
use crate::model::state::isolation::{keys, tunnel};

/// WireGuard repeats a handshake every 5 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);

pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let step = |turn, seen: &Seen<'_>, what, reason, change| Step {
        turn,
        despite_skip: view.sick.iter().any(|it| it.host == seen.host),
        ..Step::new(
            phase,
            &seen.host.name,
            what,
            reason,
            Action::WireGuard(change),
        )
    };
    let isolation = view.isolation;
    if isolation.stage == Stage::Off {
        let installed = view.hosts.iter().filter(|it| it.facts.has_own(UNIT));
        plan.steps.extend(installed.map(|it| {
            step(
                0,
                it,
                "remove wireguard",
                "it is switched off",
                Change::Remove,
            )
        }));
        return;
    }
    plan_settings(phase, view, plan);
    let known = known_keys(view);
    let new = view.hosts.iter().filter(|it| tunnel(it.facts).is_none());
    let new: Vec<String> = new.map(|it| it.host.name.clone()).collect();
    for seen in view.hosts.iter().chain(running_sick(view)) {
        if !new.is_empty() || lacks_keys(seen, &known) {
            let change = Change::Keys {
                known: known.clone(),
                new: new.clone(),
            };
            plan.steps.push(step(
                1,
                seen,
                "distribute public keys",
                "a host's key is new",
                change,
            ));
        }
    }
    for seen in &view.hosts {
        let peers = awaited_peers(view, seen, isolation);
        if !peers.is_empty() {
            plan.steps.push(step(
                2,
                seen,
                "wait for WireGuard handshakes",
                "it is not connected",
                Change::Connect(peers),
            ));
        }
    }
}

/// Brings the stage and the peers up to date.
pub(super) fn plan_settings(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    for seen in &view.hosts {
        let Some(component) = wireguard::component(&view.context(seen)) else {
            return;
        };
        let first = plan.steps.len();
        plan.component(phase, view, seen, component);
        for step in &mut plan.steps[first..] {
            let stage = view.isolation.stage;
            if tunnel(seen.facts).map(|it| it.stage) != Some(stage) {
                step.reasons.push(purpose(stage).to_owned());
            }
        }
    }
    plan.despite_skip(|plan| {
        for seen in running_sick(view) {
            let Some(mut component) = wireguard::component(&view.context(seen)) else {
                return;
            };
            component.files.retain(|it| it.live);
            plan.component(phase, view, seen, component);
        }
    });
}

fn purpose(stage: Stage) -> &'static str {
    match stage {
        Stage::Off | Stage::Accept => "it will send plain packets, and accept encrypted ones too",
        Stage::Send => "it will send encrypted packets, and accept plain ones too",
        Stage::Require => "it will send and accept only encrypted packets",
    }
}

fn running_sick<'a, 'b>(view: &'a View<'b>) -> impl Iterator<Item = &'a Seen<'b>> {
    view.sick.iter().filter(|it| it.facts.is_active(UNIT))
}

/// The key that each node reports, or else the one that a master has for it. If all masters are new, the workers' lists count.
pub(crate) fn known_keys(view: &View<'_>) -> Keys {
    let mut lists = Vec::from_iter(view.masters().filter_map(|it| keys(it.facts)));
    if lists.is_empty() {
        lists.extend(view.workers().filter_map(|it| keys(it.facts)));
    }
    let mut claims = Vec::from_iter(view.peers.iter().map(|peer| {
        let stored = lists.iter().find_map(|it| it.get(&peer.name).copied());
        let seen = view.inspected().find(|it| it.host.name == peer.name);
        let key = seen
            .and_then(|it| tunnel(it.facts))
            .map(|it| it.public_key)
            .or(stored);
        (key != stored, &peer.name, key)
    }));
    claims.sort_by_key(|(is_new, ..)| *is_new);
    let mut known = Keys::new();
    for (_, name, key) in claims {
        insert(&mut known, name, key);
    }
    known
}

/// A key stays with its first owner, so a cloned or hostile host cannot take another's tunnel.
fn insert(keys: &mut Keys, name: &str, key: Option<wireguard::PublicKey>) {
    if let Some(key) = key.filter(|key| !keys.values().any(|it| it == key)) {
        keys.insert(name.to_owned(), key);
    }
}

pub(super) fn lacks_keys(seen: &Seen<'_>, known: &Keys) -> bool {
    let own = keys(seen.facts).unwrap_or_default();
    known.iter().any(|(name, key)| own.get(name) != Some(key))
}

/// Whether a host's tunnel has missed a change of peers or keys.
pub(crate) fn is_stale(view: &View<'_>, seen: &Seen<'_>) -> bool {
    let change = wireguard::component(&view.context(seen))
        .and_then(|it| difference::of(&it, seen.facts, &view.known));
    change.is_some_and(|it| it.write.iter().any(|file| file.live))
        || lacks_keys(seen, &known_keys(view))
}

/// A tenant can break its workers, so no master waits for one, and another worker does only before the tunnels carry traffic.
fn awaited_peers(view: &View<'_>, seen: &Seen<'_>, isolation: Isolation) -> Vec<String> {
    let connected = tunnel(seen.facts)
        .map(|it| it.connected)
        .unwrap_or_default();
    let awaits_workers = !seen.role.is_master() && isolation.stage == Stage::Accept;
    let peers = view
        .hosts
        .iter()
        .filter(|it| it.role.is_master() || awaits_workers);
    let peers = peers.map(|it| it.host.name.clone());
    peers
        .filter(|it| isolation.wireguard && *it != seen.host.name && !connected.contains(it))
        .collect()
}

pub(crate) fn run(site: &Site<'_>, host: &str, change: &Change) -> Result<()> {
    match change {
        Change::Keys { known, new } => {
            let mut keys = known.clone();
            for name in new.iter().filter(|it| !site.is_skipped(it)) {
                match report(site, name) {
                    Ok(report) => insert(&mut keys, name, Some(report.public_key)),
                    Err(error) if name == host => return Err(error),
                    // That host's own step fails.
                    Err(_) => {}
                }
            }
            let source = Source::Text(serde_json::to_string_pretty(&keys)? + "\n");
            site.write(
                host,
                vec![NewFile {
                    path: KEYS.to_owned(),
                    mode: 0o644,
                    owner: None,
                    source,
                }],
            )
        }
        Change::Connect(peers) => {
            let mut missing = peers.clone();
            site.poll(host, "WireGuard handshakes", CONNECT_TIMEOUT)
                .remaining(|| {
                    let connected = report(site, host)?.connected;
                    // The next round asks both ends.
                    let agrees =
                        |peer: &str| report(site, peer).is_ok_and(|it| it.connected.contains(host));
                    missing.retain(|it| {
                        !(site.is_skipped(it) || connected.contains(it) && agrees(it))
                    });
                    Ok(missing.clone())
                })?;
            ensure!(
                missing.is_empty(),
                "no WireGuard handshake with {}: allow UDP {PORT} between the hosts in every firewall, or set \
                 `networks.wireguard: false`",
                missing.join(", ")
            );
            Ok(())
        }
        Change::Remove => {
            site.stop(host, UNIT)?;
            site.run(
                host,
                &Vec::from_iter(wireguard::teardown().iter().map(String::as_str)),
                "",
            )?;
            site.run(host, &["rm", "-rf", "--one-file-system", STATE], "")?;
            let unit = format!("{}/{UNIT}", layout::UNITS);
            let files = vec![
                KEYS.to_owned(),
                SETTINGS.to_owned(),
                layout::unfinished(wireguard::NAME),
                unit,
            ];
            site.call(host, Request::Remove(files)).map(drop)
        }
    }
}

fn report(site: &Site<'_>, host: &str) -> Result<Report> {
    let read = || {
        anyhow::Ok(serde_json::from_str(&site.run_for(
            host,
            &["cat", REPORT],
            "",
            10,
        )?)?)
    };
    read().with_context(|| format!("{UNIT} reports no tunnel; see its journal"))
}
