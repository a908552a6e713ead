//! The node guard beside its peers, in the same run on the same machine: `./x bench nodeguard`.
//!
//! One core sends frames to a node and does all the work that they set off there; what counts is
//! the CPU time per packet, and its ratio to that of others who enforce the same policy.

mod cell;
mod change;
mod contender;
mod deny_list;
mod frames;
mod idle;
mod kernel;
mod paths;
mod policy;
mod program;
mod record;
mod report;
mod runner;
mod sender;
mod site;
mod summary;
mod window;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

use crate::cell::Group;
use crate::contender::Contender;

/// Compare the node guard with iptables plus ipset and with an nftables firewall. A full run writes to
/// docs/results. A run with --groups, --contender, --only-paths or --no-changes is only printed, unless --out is set.
#[derive(Parser)]
pub(crate) struct Bench {
    /// Number of rounds; each measures every contender.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Undisturbed bursts per measurement window, of 4,096 packets each.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    bursts: u32,
    /// Node types to measure, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',')]
    groups: Vec<Group>,
    /// Contenders to run, comma-separated. Include `bare`: its cost is subtracted from the others.
    #[arg(long, visible_alias = "contenders", value_enum, value_delimiter = ',')]
    contender: Vec<Contender>,
    /// Number of rounds for policy changes.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    change_rounds: u32,
    /// Seconds to measure the idle daemons for.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=600))]
    idle_seconds: u32,
    /// Skip policy changes and idle daemons.
    #[arg(long)]
    no_changes: bool,
    /// Measure only the round trips and the deny list.
    #[arg(long, conflicts_with_all = ["groups", "contender"])]
    only_paths: bool,
    /// Directory for nodeguard-cost.md and nodeguard-cost.json, instead of docs/results and target/results.
    #[arg(long)]
    out: Option<PathBuf>,
}

fn main() -> ExitCode {
    match runner::run(&Bench::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
