//! Gatehouse beside its peers, in the same run on the same machine: `./x bench router`.
//!
//! NGINX, HAProxy, the router and a rival built on pingora-proxy stand side by side on one core
//! and are loaded in turn; client and backend have the other core. What counts is the CPU time a
//! contender spends per request, and the ratio to its peers within the same round.
#![forbid(unsafe_code)]

mod access_log;
mod backend;
mod built;
mod contender;
mod contenders;
mod firewall;
mod interval;
mod load;
mod neighbour;
mod network;
mod process;
mod quiet;
mod record;
mod report;
mod row;
mod runner;
mod site;
mod summary;
mod system_calls;
mod tenants;
mod window;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use crate::contender::Contender;
use crate::row::Row;

// The load generators run in this process, and must not be the bottleneck.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Benchmarks of Gatehouse.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// The router beside NGINX, HAProxy and pingora-proxy.
    Router(RouterBench),
}

/// What to run. Without --contender, --rows and --baseline everything is run and the results are written to
/// docs/results; a partial run is only printed, unless --out says where to write it.
#[derive(Args)]
pub(crate) struct RouterBench {
    /// Rounds; each goes over all contenders. A confidence interval needs 6. The memory rows and
    /// `noisy-neighbour` stop after 7.
    #[arg(long, default_value_t = 17, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// About how long one window of load lasts on a core of 2025, in seconds. It fixes the number
    /// of requests; contenders always get the same number.
    #[arg(long, default_value_t = 1.0, value_parser = seconds)]
    seconds: f64,
    /// Rows to run, comma separated.
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Contenders to run, comma separated.
    #[arg(long, visible_alias = "contenders", value_enum, value_delimiter = ',')]
    contender: Vec<Contender>,
    /// The router's binary. Default: the variable GATEHOUSE_ROUTER, which `./x bench` sets to the packages' build.
    #[arg(long)]
    router: Option<PathBuf>,
    /// A second router binary to compare the first with. It takes part in every row, and does not count as a peer.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// The pingora rival's binary; built by cargo (release) when absent.
    #[arg(long)]
    rival: Option<PathBuf>,
    /// TLS connections held open in the row `idle`.
    #[arg(long, default_value_t = 8_000, value_parser = clap::value_parser!(u32).range(1..=9_000))]
    idle_connections: u32,
    /// Folder that router.md and router.json are written to, in place of docs/results and target/results.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Write to docs/results although there are fewer than five rounds or the machine is busy; the
    /// page then says so.
    #[arg(long)]
    anyway: bool,
}

fn main() -> ExitCode {
    let Command::Router(bench) = Arguments::parse().command;
    match runner::run(bench) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.1..=60.0).contains(&seconds) => Ok(seconds),
        _ => Err("a number from 0.1 to 60 is expected".to_owned()),
    }
}
