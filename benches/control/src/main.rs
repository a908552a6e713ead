//! The CPU time of the router's work beside requests: `./x bench control`.

#![forbid(unsafe_code)]

mod dns;
mod report;
mod route_files;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Parser;
use harness::bench::peers::Peers;
use harness::bench::{publication, results};
use harness::edge::router;

use crate::report::Record;

/// Measure the CPU time of a DNS query against Knot, and that of a new route file among few and among many.
#[derive(Parser)]
struct ControlBench {
    /// Number of rounds; each measures both sides of a row.
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Directory for control.md and control.json, instead of docs/results and target/results.
    #[arg(long)]
    out: Option<PathBuf>,
}

#[expect(clippy::print_stdout, reason = "the page is the benchmark's output")]
fn main() -> Result<()> {
    let bench = ControlBench::parse();
    harness::interrupt::watch()?;
    let peers = Peers::find()?;
    let record = Record {
        machine: publication::machine(bench.rounds, bench.out.is_none(), false)?,
        rounds: bench.rounds,
        router: router::tool(&["--version"])?.succeed()?,
        knot: peers.tool("usr/sbin/knotd").args(["--version"]).succeed()?,
        dns: dns::measure(&peers, bench.rounds).context("the name servers")?,
        route_file: route_files::measure(bench.rounds).context("the route files")?,
    };
    let page = report::page(&record);
    let written = results::write("control", bench.out.as_deref(), &page, &record)?;
    print!("{page}\n{written}");
    Ok(())
}
