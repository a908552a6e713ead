//! One measurement of one contender.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::bench::measure;

use crate::access_log::Tail;
use crate::contender::Standing;
use crate::load::{self, hosts, idle};
use crate::neighbour::steady;
use crate::record::Window;
use crate::row::Row;
use crate::system_calls;
use crate::tenants::TENANTS;

/// What is left to a contender after the load to close connections; idle time costs no CPU.
const SETTLE: Duration = Duration::from_millis(50);
/// Requests per second in the row `latency`.
pub(crate) const LATENCY_RATE: u32 = 4_000;
/// How often memory is sampled in the row `memory`.
const SAMPLE: Duration = Duration::from_millis(50);

/// Measures what `row` counts, with `count` requests or connections.
pub(crate) fn take(row: Row, round: u32, count: u32, standing: &Standing) -> Result<Window> {
    let start = Instant::now();
    let (count, used, wall) = match row {
        Row::Idle => (count, idle_memory(count, standing)?, start.elapsed()),
        Row::Latency => (1, p99(count, standing)?, start.elapsed()),
        Row::Memory | Row::MtlsMemory => (1, peak_memory(count, standing)?, start.elapsed()),
        Row::Page | Row::Distant => {
            // Above a second, h2load rounds its own time to 10 ms.
            load::run(row, count, &standing.target)?;
            (1, nanoseconds(start.elapsed()), start.elapsed())
        }
        _ => cpu(row, count, standing)?,
    };
    Ok(Window {
        row,
        round,
        contender: standing.contender,
        count,
        used,
        wall_ns: nanoseconds(wall),
    })
}

/// A window that counts system calls. Counting costs CPU time, so it is not one of the timed ones.
pub(crate) fn count_calls(
    row: Row,
    round: u32,
    requests: u32,
    standing: &Standing,
) -> Result<Window> {
    let pids = standing.process.pids()?;
    let (used, window) = system_calls::during(&pids, || take(row, round, requests, standing))?;
    Ok(Window { used, ..window })
}

/// Requests, their CPU time in nanoseconds, and how long they took.
fn cpu(row: Row, requests: u32, standing: &Standing) -> Result<(u32, u64, Duration)> {
    let pids = standing.process.pids()?;
    let log = standing.access_log.as_deref().map(Tail::open).transpose()?;
    let before = measure::cpu(&pids)?;
    let done = load::run(row, requests, &standing.target)?;
    thread::sleep(SETTLE);
    let used = measure::cpu(&pids)?
        .checked_sub(before)
        .context("CPU time went backwards")?;
    ensure!(pids == standing.process.pids()?, "processes came or went");
    if let Some(log) = log {
        log.wait_for(
            done.requests as usize + hosts::CONNECTIONS,
            TENANTS as usize,
        )?;
    }
    Ok((done.requests, nanoseconds(used), done.wall))
}

/// The bytes by which `count` idle connections make a contender grow.
fn idle_memory(count: u32, standing: &Standing) -> Result<u64> {
    // What a process sets up once, with its first connections, is not a cost of each.
    for connection in idle::open(32, &standing.target)? {
        connection.close();
    }
    thread::sleep(SETTLE);
    let pids = standing.process.pids()?;
    let before = measure::memory(&pids)?;
    let connections = idle::open(count, &standing.target)?;
    thread::sleep(SETTLE);
    let used = measure::memory(&pids)?.saturating_sub(before);
    idle::check(&connections)?;
    Ok(used)
}

/// The typical 99th percentile of latency at a fixed rate, in nanoseconds.
fn p99(requests: u32, standing: &Standing) -> Result<u64> {
    let latencies = steady::run(requests, LATENCY_RATE, &standing.target)?;
    let failed = latencies.errors();
    ensure!(failed == 0, "{failed} of {requests} requests failed");
    Ok(u64::from(latencies.typical_p99().context("no requests")?) * 1_000)
}

/// The most bytes that a contender holds while it serves `requests` of each kind.
fn peak_memory(requests: u32, standing: &Standing) -> Result<u64> {
    let (pids, target) = (standing.process.pids()?, &standing.target);
    thread::scope(|scope| {
        let rows = [Row::H1, Row::H2, Row::BodyH1, Row::BodyH2];
        let run = move |row| load::run(row, requests, target).map(drop);
        let load = scope.spawn(move || rows.into_iter().try_for_each(run));
        let mut peak = 0;
        while !load.is_finished() {
            peak = peak.max(measure::memory(&pids)?);
            thread::sleep(SAMPLE);
        }
        load.join().expect("the load does not panic")?;
        Ok(peak)
    })
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("no window lasts 500 years")
}
