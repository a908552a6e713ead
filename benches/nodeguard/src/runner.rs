//! A run from beginning to end.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::bench::machine::Machine;
use harness::bench::results;
use harness::hosts::machine::MachineState;
use harness::interrupt;
use harness::tool::Tool;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, CpuSet, sched_getaffinity, sched_setaffinity, unshare};
use nix::unistd::{Pid, geteuid};

use crate::Bench;
use crate::cell::{Cell, Group};
use crate::change;
use crate::contender::{Contender, Hold};
use crate::deny_list;
use crate::idle;
use crate::paths;
use crate::record::{Discarded, Record, Rules, Settings, Window};
use crate::report;
use crate::site::Site;
use crate::window::{BATCH, BURST, Core, window};

/// How often a window is tried before a round goes on without it.
const ATTEMPTS: u32 = 3;

/// Runs what is asked for, prints it, and writes it where it belongs.
pub(crate) fn run(bench: &Bench) -> Result<()> {
    if !geteuid().is_root() {
        bail!("network namespaces and BPF need root: run this as root or with sudo");
    }
    // What gets mounted is nobody else's to see, and goes with us. Before the first thread.
    unshare(CloneFlags::CLONE_NEWNS).context("create a mount namespace")?;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).context("make mounts private")?;
    interrupt::watch()?;
    let before = MachineState::capture()?;
    let result = measure(bench);
    let clean = before.assert_unchanged();
    let record = result?;
    clean?;
    print(&report::tables(&record));
    let is_whole = bench.groups.is_empty()
        && bench.contender.is_empty()
        && !bench.no_changes
        && !bench.only_paths;
    if is_whole || bench.out.is_some() {
        let (out, page) = (bench.out.as_deref(), report::document(&record));
        print(&results::write("nodeguard-cost", out, &page, &record)?);
    }
    Ok(())
}

fn measure(bench: &Bench) -> Result<Record> {
    let groups = match bench.groups.is_empty() {
        true if bench.only_paths => Vec::new(),
        true => Group::ALL.to_vec(),
        false => bench.groups.clone(),
    };
    let contenders: Vec<Contender> = Contender::ALL
        .into_iter()
        .filter(|it| bench.contender.is_empty() || bench.contender.contains(it))
        .collect();
    let (rig_core, measured_core) = cores()?;
    let machine = Machine::look();
    eprintln!("creating {} nodes", groups.len() * contenders.len());
    let mut site = Site::new(&groups, &contenders, name(rig_core))?;
    let arguments = std::env::args().skip(1);
    let command = ["./x bench nodeguard".to_owned()]
        .into_iter()
        .chain(arguments);
    let spectre = fs::read_to_string("/sys/devices/system/cpu/vulnerabilities/spectre_v2");
    let programs = ["nft", "iptables-legacy", "iptables-nft", "ipset"];
    let mut record = Record {
        machine,
        command: command.collect::<Vec<_>>().join(" "),
        spectre: spectre.unwrap_or_default().trim().to_owned(),
        versions: programs.map(|it| (it.to_owned(), version(it))).to_vec(),
        settings: Settings {
            rounds: bench.rounds,
            bursts: bench.bursts,
            frames: BURST,
            batch: BATCH,
            live: site.live,
            change_rounds: bench.change_rounds,
            rig_core,
            measured_core,
        },
        rules: Vec::new(),
        windows: Vec::new(),
        discarded: Vec::new(),
        round_trips: Vec::new(),
        deny_list: Vec::new(),
        changes: Vec::new(),
        idle: Vec::new(),
    };
    if bench.groups.is_empty() && bench.contender.is_empty() {
        eprintln!("measuring round trips");
        record.round_trips = paths::measure(bench.rounds, measured_core, name(rig_core))?;
        eprintln!("measuring the deny list");
        record.deny_list = deny_list::measure(bench.rounds, measured_core, name(rig_core))?;
    }
    if bench.only_paths {
        return Ok(record);
    }
    for &group in &groups {
        for &contender in &contenders {
            let text = contender.rules(group);
            record.rules.push(Rules {
                group,
                contender,
                text,
            });
        }
    }
    let result = rounds(bench, &groups, &contenders, &site, &mut record);
    let result = result.and_then(|()| {
        if !bench.no_changes {
            eprintln!("measuring the idle daemons for {} s", bench.idle_seconds);
            record.idle = idle::watch(&mut site, Duration::from_secs(bench.idle_seconds.into()))?;
        }
        Ok(())
    });
    let ended = end(site);
    result?;
    ended?;
    if !bench.no_changes {
        eprintln!("measuring policy changes");
        record.changes = change::measure(bench.change_rounds, measured_core, name(measured_core))?;
    }
    Ok(record)
}

fn rounds(
    bench: &Bench,
    groups: &[Group],
    contenders: &[Contender],
    site: &Site,
    record: &mut Record,
) -> Result<()> {
    let core = Core::new(record.settings.measured_core)?;
    for round in 0..bench.rounds {
        let (windows, discarded) = (record.windows.len(), record.discarded.len());
        for cell in Cell::all(groups) {
            for turn in 0..contenders.len() {
                // Who begins changes from round to round.
                let contender = contenders[(turn + round as usize) % contenders.len()];
                one(site, bench.bursts, core, cell, round, contender, record).with_context(
                    || {
                        let (group, scenario) = (cell.group.name(), cell.scenario.name());
                        format!(
                            "{group}, {scenario}, {}, {}",
                            cell.family.name(),
                            contender.name()
                        )
                    },
                )?;
            }
        }
        let disturbed: u32 = record.windows[windows..]
            .iter()
            .map(|it| it.disturbed)
            .sum();
        eprintln!(
            "round {} of {}: {} windows, {disturbed} disturbed bursts skipped, {} windows discarded",
            round + 1,
            bench.rounds,
            record.windows.len() - windows,
            record.discarded.len() - discarded,
        );
    }
    Ok(())
}

fn one(
    site: &Site,
    bursts: u32,
    core: Core,
    cell: Cell,
    round: u32,
    contender: Contender,
    record: &mut Record,
) -> Result<()> {
    let node = site.find(cell.group, contender).context("no such node")?;
    for _ in 0..ATTEMPTS {
        let measured = window(site, node, &cell, core, bursts)?;
        if measured.bursts.len() == bursts as usize {
            record.windows.push(Window {
                cell,
                round,
                contender,
                bursts: measured.bursts,
                disturbed: measured.disturbed,
            });
            return Ok(());
        }
        record.discarded.push(Discarded {
            cell,
            round,
            contender,
            undisturbed: measured.bursts.len(),
            disturbed: measured.disturbed,
        });
    }
    Ok(())
}

/// Takes back what would not go by itself at once.
fn end(mut site: Site) -> Result<()> {
    let mut result = Ok(());
    for node in &mut site.nodes {
        if let Hold::Guard(guard) = &mut node.hold {
            result = result.and(guard.teardown());
        }
    }
    result
}

/// The first two cores that this process may use; moves this process to the first.
fn cores() -> Result<(usize, usize)> {
    let allowed = sched_getaffinity(Pid::from_raw(0)).context("sched_getaffinity")?;
    let mut cores = (0..CpuSet::count()).filter(|core| allowed.is_set(*core).unwrap_or(false));
    let (Some(rig), Some(measured)) = (cores.next(), cores.next()) else {
        bail!("the benchmark needs two cores: one to measure on, one for everything else");
    };
    let mut own = CpuSet::new();
    own.set(rig).context("core number")?;
    sched_setaffinity(Pid::from_raw(0), &own).context("sched_setaffinity")?;
    Ok((rig, measured))
}

/// For arguments that live as long as the program does.
fn name(core: usize) -> &'static str {
    Box::leak(core.to_string().into_boxed_str())
}

#[expect(clippy::print_stdout, reason = "what the bench is for")]
fn print(text: &str) {
    println!("{text}");
}

/// The first line of what a program says of its version.
fn version(program: &str) -> String {
    let output = Tool::new(program).args(["--version"]).succeed();
    let output = output.unwrap_or_default();
    output.lines().next().unwrap_or("unknown").trim().to_owned()
}
