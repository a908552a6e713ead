//! One measurement of one contender.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::bench::measure;

use crate::access_log::Tail;
use crate::backend::SMALL;
use crate::contender::Standing;
use crate::load::exchange::Connection;
use crate::load::{self, hosts, idle};
use crate::neighbour::steady;
use crate::record::Window;
use crate::row::Row;
use crate::site::HOST;
use crate::system_calls;
use crate::tenants::TENANTS;

/// What is left to a contender after the load to close connections; idle time costs no CPU.
const SETTLE: Duration = Duration::from_millis(50);
/// Requests per second in the row `latency`.
pub(crate) const LATENCY_RATE: u32 = 4_000;
/// And in the row `busy-latency`.
pub(crate) const BUSY_RATE: u32 = 12_000;
/// Connections in the row `active`.
pub(crate) const ACTIVE_CONNECTIONS: u32 = 10_000;
/// How many of them have a request in flight.
pub(crate) const ACTIVE_AT_A_TIME: usize = 250;
/// How often memory is sampled in the row `memory`.
const SAMPLE: Duration = Duration::from_millis(50);

/// Measures what `row` counts, with `count` requests or connections.
pub(crate) fn take(row: Row, round: u32, count: u32, standing: &Standing) -> Result<Window> {
    let start = Instant::now();
    let (count, used, wall) = match row {
        Row::Idle => (count, idle_memory(count, standing)?, start.elapsed()),
        Row::Latency => (1, p99(count, LATENCY_RATE, standing)?, start.elapsed()),
        Row::BusyLatency => (1, p99(count, BUSY_RATE, standing)?, start.elapsed()),
        Row::Active => (1, active_memory(standing)?, start.elapsed()),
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
fn p99(requests: u32, rate: u32, standing: &Standing) -> Result<u64> {
    let latencies = steady::run(requests, rate, &standing.target)?;
    let failed = latencies.errors();
    ensure!(failed == 0, "{failed} of {requests} requests failed");
    Ok(u64::from(latencies.typical_p99().context("no requests")?) * 1_000)
}

/// The most bytes that a contender holds while it serves `requests` of each kind.
fn peak_memory(requests: u32, standing: &Standing) -> Result<u64> {
    let rows = [Row::H1, Row::H2, Row::BodyH1, Row::BodyH2];
    let run = |row| load::run(row, requests, &standing.target).map(drop);
    peak_during(standing, || rows.into_iter().try_for_each(run))
}

/// The most bytes that a contender holds while each of many connections gets two more responses.
fn active_memory(standing: &Standing) -> Result<u64> {
    let mut connections = idle::open(ACTIVE_CONNECTIONS, &standing.target)?;
    peak_during(standing, || {
        for _ in 0..2 {
            for batch in connections.chunks_mut(ACTIVE_AT_A_TIME) {
                batch.iter_mut().try_for_each(|it| it.send(HOST, SMALL))?;
                batch.iter_mut().try_for_each(Connection::small)?;
            }
        }
        Ok(())
    })
}

fn peak_during(standing: &Standing, load: impl FnOnce() -> Result<()> + Send) -> Result<u64> {
    let pids = standing.process.pids()?;
    thread::scope(|scope| {
        let load = scope.spawn(load);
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
