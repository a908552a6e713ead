//! What a visitor on a slow line waits for, with the router and with its peers in the same run: `./x bench visitor`.

#![forbid(unsafe_code)]

mod browser;
mod case;
mod chromium;
mod curl;
mod report;
mod resource;
mod share;
mod site;
mod waits;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum as _};
use harness::bench::peers::Peers;
use harness::bench::{publication, results, rounds};
use harness::edge::router;

use crate::case::Case;
use crate::chromium::Chromiums;
use crate::report::{Record, Series, Table};
use crate::site::Site;

/// Measure what a visitor waits for on slow, distant and lossy lines, against NGINX, HAProxy and Caddy.
#[derive(Parser)]
struct VisitorBench {
    /// Number of rounds; each measures every contender. The cases that take longest get at most five.
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Measure only these cases.
    #[arg(long, value_delimiter = ',', requires = "out")]
    cases: Option<Vec<Case>>,
    /// Directory for visitor.md and visitor.json, instead of docs/results and target/results.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Write to docs/results although there are fewer than five rounds or the machine is busy; the page then says so.
    #[arg(long)]
    anyway: bool,
}

#[expect(clippy::print_stdout, reason = "the page is the benchmark's output")]
fn main() -> Result<()> {
    let bench = VisitorBench::parse();
    harness::interrupt::watch()?;
    let peers = Peers::find()?;
    let machine = publication::machine(bench.rounds, bench.out.is_none(), bench.anyway)?;
    let site = Site::start(&peers)?;
    let cases = bench.cases.as_deref().unwrap_or(Case::value_variants());
    let tables = cases.iter().map(|case| measure(&site, *case, bench.rounds));
    let record = Record {
        machine,
        rounds: bench.rounds,
        router: router::tool(&["--version"])?.succeed()?,
        nginx: peers.version("nginx", "-V")?,
        haproxy: peers.version("haproxy", "-vv")?,
        caddy: peers.caddy_version()?,
        tables: tables.collect::<Result<_>>()?,
    };
    let page = report::page(&record);
    let written = results::write("visitor", bench.out.as_deref(), &page, &record)?;
    print!("{page}\n{written}");
    Ok(())
}

fn measure(site: &Site, case: Case, rounds: u32) -> Result<Table> {
    let (contenders, rounds) = (case.contenders(), rounds.min(case.max_rounds()));
    let mut chromiums = Chromiums::default();
    let results = rounds::interleave(rounds, contenders, |contender, round| {
        let label = format!("{}, round {}, {contender}", case.title(), round + 1);
        let value = case.measure(site, &mut chromiums, *contender, round);
        let value = value.with_context(|| label.clone())?;
        eprintln!("{label}: {value:.0}");
        Ok(value)
    })?;
    let series = contenders.iter().zip(results);
    let series = series.map(|(&contender, values)| Series { contender, values });
    Ok(Table {
        case,
        series: series.collect(),
    })
}
