//! `./x demo`: the router in front of two tenants that announce themselves, then a guarded cluster and
//! a stranger, on hosts made for the purpose.
//!
//! Shows, with the commands it runs, what the programs do; ends with a table of counts and leaves
//! nothing behind. Fails if anything is not as it should be. `./x demo cluster` does the same for a
//! cluster that the provisioner makes of bare hosts, and `./x demo broker` for clusters that tenants order.

#![forbid(unsafe_code)]

mod acts;
mod announcements;
mod broker;
mod cluster;
mod isolation;
mod policy_timing;
mod report;
mod stage;
mod volume_timing;
mod worker;

use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use harness::hosts::machine::MachineState;
use harness::hosts::namespace::processes_of;
use harness::interrupt;

use report::Report;
use stage::Stage;

const USAGE: &str = "\
usage: demo [--loopback | cluster | broker | broker-timing [ROUNDS] | policy-timing | volume-timing [GIB]]

  --loopback     use addresses in 127.0.0.0/8 instead of network namespaces (the default without root)
  cluster        provision and destroy a cluster; needs root
  broker         order, grow, delete and restore clusters through the broker; needs root
  broker-timing  time an order against `provisioner apply` (default: 5 rounds); needs root
  policy-timing  measure the cost of NetworkPolicies; needs root
  volume-timing  measure a database of this size (default: 2), its backups and its moves; needs root";

/// What is shown.
#[derive(Clone, Copy, PartialEq)]
enum Play {
    /// The edge and the node guard.
    Edge,
    /// The edge alone, without namespaces.
    Loopback,
    /// The provisioner.
    Cluster,
    /// The broker.
    Broker,
    /// The time of an order, in this many rounds.
    BrokerTiming(NonZeroUsize),
    /// The cost of volumes.
    PolicyTiming,
    VolumeTiming(NonZeroUsize),
}

fn main() -> ExitCode {
    let mut report = Report::new();
    let root = nix::unistd::geteuid().is_root();
    let play = match std::env::args().nth(1).as_deref() {
        None if root => Play::Edge,
        None | Some("--loopback") => Play::Loopback,
        Some("cluster") => Play::Cluster,
        Some("broker") => Play::Broker,
        Some("broker-timing") => match std::env::args().nth(2).as_deref().unwrap_or("5").parse() {
            Ok(rounds) => Play::BrokerTiming(rounds),
            Err(_) => return usage(&report),
        },
        Some("policy-timing") => Play::PolicyTiming,
        Some("volume-timing") => match std::env::args().nth(2).as_deref().unwrap_or("2").parse() {
            Ok(gibibytes) => Play::VolumeTiming(gibibytes),
            Err(_) => return usage(&report),
        },
        Some(_) => return usage(&report),
    };
    match run(play, &mut report) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if interrupt::is_interrupted() => {
            report.error(&format!("{error:#}; everything was cleaned up"));
            ExitCode::from(130)
        }
        Err(error) => {
            report.error(&format!("the demo failed: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn usage(report: &Report) -> ExitCode {
    report.error(USAGE);
    ExitCode::from(2)
}

/// Plays, and insists that nothing is left of it.
fn run(play: Play, report: &mut Report) -> Result<()> {
    let begun = Instant::now();
    interrupt::watch()?;
    let before = MachineState::capture()?;
    let mut namespaces = Vec::new();
    let shown = match play {
        Play::Cluster => cluster::play(&mut namespaces, report),
        Play::Broker => broker::play(&mut namespaces, report),
        Play::BrokerTiming(rounds) => {
            broker::timing::measure(rounds.get(), &mut namespaces, report)
        }
        Play::PolicyTiming => policy_timing::measure(report),
        Play::VolumeTiming(gibibytes) => volume_timing::measure(report, gibibytes.get() as u64),
        Play::Edge | Play::Loopback => edge(play == Play::Loopback, &mut namespaces, report),
    };
    // The stage is gone by now, whether the play ended well or not.
    let clean = before.assert_unchanged().and_then(|()| {
        match namespaces
            .iter()
            .find(|inode| !processes_of(**inode).is_empty())
        {
            Some(inode) => bail!("processes still run in network namespace {inode}"),
            None => Ok(()),
        }
    });
    // What went wrong first is what the reader needs; a mess left behind is told in any case.
    match (shown, clean) {
        (Ok(()), Ok(())) => {}
        (Err(error), Ok(())) => return Err(error),
        (Ok(()), Err(mess)) => return Err(mess).context("cleaning up"),
        (Err(error), Err(mess)) => {
            return Err(error.context(format!("clean-up also failed: {mess:#}")));
        }
    }
    report.end(begun.elapsed());
    Ok(())
}

fn edge(loopback: bool, namespaces: &mut Vec<u64>, report: &mut Report) -> Result<()> {
    Stage::set(loopback, namespaces, report).and_then(|mut stage| {
        acts::play(&mut stage, report).inspect_err(|_| {
            report.log("end of the router's log", &stage.router.log());
            for worker in &stage.workers {
                let title = format!("end of the log of {}'s registrar", worker.name);
                report.log(&title, &worker.registrar_log());
            }
        })
    })?;
    if loopback {
        report.line("(node guard demo skipped: it needs root for network namespaces)");
        return Ok(());
    }
    isolation::play(namespaces, report)
}
