//! The CPU time of a request from a visitor to a pod, with Gatehouse and with a peer set-up in the same run: `./x bench path`.

#![forbid(unsafe_code)]

mod cluster;
mod edge;
mod firewall;
mod hosts;
mod ingress;
mod load;
mod platform;
mod report;
mod setup;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Parser;
use harness::bench::peers::Peers;
use harness::bench::{publication, results, rounds};
use harness::edge::router;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use crate::load::Load;
use crate::platform::Platform;
use crate::report::{Record, Row};
use crate::setup::Setup;

/// Measure the CPU time of a request from a visitor to a pod, against NGINX with plain nftables.
#[derive(Parser)]
struct PathBench {
    /// Number of rounds; each measures every set-up.
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Measure only the rows whose name contains this text, such as "Another worker, 64".
    #[arg(long, requires = "out")]
    rows: Option<String>,
    /// Directory for path.md and path.json, instead of docs/results and target/results.
    #[arg(long)]
    out: Option<PathBuf>,
}

#[expect(clippy::print_stdout, reason = "the page is the benchmark's output")]
fn main() -> Result<()> {
    let bench = PathBench::parse();
    let core = pin_to_last_core()?;
    harness::interrupt::watch()?;
    let peers = Peers::find()?;
    let machine = publication::machine(bench.rounds, bench.out.is_none(), false)?;
    let platforms = [
        Platform::start(Setup::Gatehouse, &peers, core).context("Gatehouse's set-up")?,
        Platform::start(Setup::PlainFirewall, &peers, core)
            .context("the set-up without the node guard")?,
        Platform::start(Setup::Peer, &peers, core).context("the peer set-up")?,
    ];
    let wanted = bench.rows.as_deref().unwrap_or_default();
    let loads = Load::ALL
        .into_iter()
        .filter(|it| it.to_string().contains(wanted));
    let rows = loads.map(|load| measure(&platforms, load, bench.rounds));
    let rows = rows.collect::<Result<_>>()?;
    platforms.iter().try_for_each(Platform::check_protection)?;
    let record = Record {
        machine,
        rounds: bench.rounds,
        router: router::tool(&["--version"])?.succeed()?,
        nginx: peers.version("nginx", "-V")?,
        rows,
    };
    let page = report::page(&record);
    let written = results::write("path", bench.out.as_deref(), &page, &record)?;
    print!("{page}\n{written}");
    Ok(())
}

fn measure(platforms: &[Platform; 3], load: Load, rounds: u32) -> Result<Row> {
    eprintln!("{load}");
    let results = rounds::interleave(rounds, platforms, |platform, _| platform.measure(load));
    let mut results = results.with_context(|| load.to_string())?;
    Ok(Row {
        load,
        gatehouse: results.remove(0),
        plain_firewall: results.remove(0),
        peer: results.remove(0),
    })
}

/// Threads and child processes inherit the core, so this must run first. On one core, no time goes to waking another.
fn pin_to_last_core() -> Result<usize> {
    let own = Pid::from_raw(0);
    let allowed = sched_getaffinity(own)?;
    let core = (0..CpuSet::count()).rfind(|core| allowed.is_set(*core) == Ok(true));
    let core = core.context("this process may use no core")?;
    let mut cores = CpuSet::new();
    cores.set(core)?;
    sched_setaffinity(own, &cores)?;
    Ok(core)
}
