//! What a running router takes that follows many routes.

use std::fmt::{self, Write};

use harness::bench::statistics::{Spread, paired_ratios};

use super::super::record::{Kind, Load, Memory, Record, Requests, Scene, Served, Shape};
use super::super::served::{LOADS, STORM_TOGETHER};
use super::{number, shown, store};
use crate::registry::quantile::quantile;
use crate::row::Row;

/// Of fewer, one page of memory more or less is most of it.
const ENOUGH_TO_TELL: u32 = 10_000;

const MIB: f64 = 1024.0 * 1024.0;

pub(super) fn write_served(text: &mut String, record: &Record) -> fmt::Result {
    let Some(first) = record.served.first() else {
        return Ok(());
    };
    writeln!(text, "### Request latency during bulk changes\n")?;
    writeln!(
        text,
        "The router has {} routes, of which {} change as fast as etcd allows, {STORM_TOGETHER} per transaction. A client \
         sends one request per millisecond over one TLS connection. Latency counts from the scheduled send time.\n",
        number(first.routes),
        number(first.changes)
    )?;
    writeln!(
        text,
        "| Background load | Median latency, ms | 99th percentile, ms | Maximum, ms | Duration, s | Snapshots \
         published | Router CPU per change, µs |\n|---|---|---|---|---|---|---|"
    )?;
    for (scene, name) in [
        (Scene::Quiet, "none"),
        (Scene::Elsewhere, "changes under an unwatched prefix"),
        (Scene::Followed, "changes to the router's routes"),
    ] {
        let rounds = || record.served.iter().filter(|it| it.scene == scene);
        let column = |digits, value: fn(&Served) -> f64| {
            let spread = Spread::of(rounds().map(value));
            spread.map(|it| shown(&it, digits)).unwrap_or_default()
        };
        let cost = match scene {
            Scene::Followed => Spread::of(rounds().filter_map(|it| per_change(record, it))),
            _ => None,
        };
        writeln!(
            text,
            "| {name} | {} | {} | {} | {} | {} | {} |",
            column(2, |it| latency(it, 0.5)),
            column(2, |it| latency(it, 0.99)),
            column(1, |it| latency(it, 1.0)),
            column(1, |it| it.wall_ns as f64 / 1e9),
            column(0, |it| f64::from(it.snapshots)),
            cost.map(|it| shown(&it, 0)).unwrap_or_default()
        )?;
    }
    writeln!(
        text,
        "
- A release build with one worker runs alone on core {}, including its follower and control plane. The client, backend,
  etcd and writer share core {}. etcd and the writer have the lowest priority, but still delay requests, as the second row shows.
- CPU per change is the router's CPU time minus that of the same number of requests in the second row.
",
        record.settings.router_core, record.settings.rig_core
    )
}

pub(super) fn write_memory(text: &mut String, record: &Record) -> fmt::Result {
    if record.memory.is_empty() {
        return Ok(());
    }
    writeln!(text, "## Memory\n")?;
    writeln!(
        text,
        "| Store | Routes | Stored as | PSS, MiB | Per route, bytes | Startup until active, s |\n|---|---|---|---|---|---|"
    )?;
    for memory in &record.memory {
        let bytes = match per_route(record, memory) {
            Some(bytes) => format!("{bytes:.0}"),
            None if memory.routes == 0 => String::new(),
            None => "too few to measure".to_owned(),
        };
        writeln!(
            text,
            "| {} | {} | {} | {:.1} | {bytes} | {:.2} |",
            store(memory.kind),
            number(memory.routes),
            match memory.shape {
                Shape::Put => "one record with three endpoints",
                Shape::Announced => "three instance records and their announcements",
            },
            memory.bytes as f64 / MIB,
            f64::from(memory.ready_ms) / 1_000.0
        )?;
    }
    writeln!(
        text,
        "
- PSS is the proportional set size of an idle release build with one worker and no API, just after startup. The cost per
  route is the difference from a router with no routes on the same kind of store.
- The router holds each route twice: as a record (for the API and change detection) and in the route table. Each tenant
  has two routes and one zone. The embedded store adds a cache of at most 16 MiB."
    )?;
    if let Some(replaced) = &record.replaced {
        let mib: Vec<String> = replaced
            .bytes
            .iter()
            .map(|bytes| format!("{:.1}", *bytes as f64 / MIB))
            .collect();
        writeln!(
            text,
            "- {} routes in etcd are repeatedly replaced with new names, tenants and endpoints. PSS in MiB at the \
             start and after each replacement: {}.",
            number(replaced.routes),
            mib.join(", ")
        )?;
    }
    writeln!(text)
}

pub(super) fn write_requests(text: &mut String, record: &Record) -> fmt::Result {
    if record.requests.is_empty() {
        return Ok(());
    }
    writeln!(text, "## CPU time per request\n")?;
    writeln!(
        text,
        "| Load | Routes | CPU µs/request | Relative to {} routes | Rounds |\n|---|---|---|---|---|",
        number(fewest(record))
    )?;
    for load in LOADS {
        for routes in sizes(record) {
            let windows = windows(record, load, routes);
            let Some(cost) = Spread::of(windows.iter().map(|(_, cost)| cost / 1_000.0)) else {
                continue;
            };
            let ratio = ratio(record, load, routes).filter(|_| routes != fewest(record));
            writeln!(
                text,
                "| {} | {} | {} | {} | {} |",
                title(load),
                number(routes),
                shown(&cost, 2),
                ratio.map(|it| shown(&it, 3)).unwrap_or_default(),
                windows.len()
            )?;
        }
    }
    writeln!(
        text,
        "
- Each table size has its own router: a release build with one worker and an embedded store, on core {}. Core {} loads
  them in turn.
- `h1` and `h2` use h2load, as in [router.md](router.md). All requests go to one host, whose table entries stay in the CPU caches.
  `any host` picks a random host for each request. It uses a different client (rustls, in lockstep), so compare it only with itself.
- All routes belong to one tenant and one backend, so upstream connections are always warm. Otherwise a request for a
  rarely used host also opens a connection, regardless of the number of routes.
",
        record.settings.router_core, record.settings.rig_core
    )
}

fn title(load: Load) -> String {
    let row = match load {
        Load::H1 => Row::H1,
        Load::H2 => Row::H2,
        Load::Any => {
            return "any host: TLS to a plain ingress, HTTP/1.1, 1 KiB, 32 connections".to_owned();
        }
    };
    format!("{}: {}", row.name(), row.title())
}

fn latency(served: &Served, share: f64) -> f64 {
    f64::from(quantile(&served.latency.0, share).unwrap_or_default()) / 1_000.0
}

/// Microseconds of the router's CPU per change that was followed.
fn per_change(record: &Record, followed: &Served) -> Option<f64> {
    let same = |it: &&Served| it.scene == Scene::Elsewhere && it.round == followed.round;
    let elsewhere = record.served.iter().find(same)?;
    let per_request = elsewhere.cpu_ns as f64 / elsewhere.latency.0.len() as f64;
    let requests = per_request * followed.latency.0.len() as f64;
    Some((followed.cpu_ns as f64 - requests) / f64::from(followed.changes) / 1_000.0)
}

fn per_route(record: &Record, memory: &Memory) -> Option<f64> {
    if memory.routes < ENOUGH_TO_TELL {
        return None;
    }
    let empty = |kind: Kind| {
        let mut all = record.memory.iter();
        all.find(|it| it.kind == kind && it.routes == 0)
    };
    let grown = memory.bytes.checked_sub(empty(memory.kind)?.bytes)?;
    Some(grown as f64 / f64::from(memory.routes))
}

fn sizes(record: &Record) -> Vec<u32> {
    let mut sizes: Vec<u32> = record.requests.iter().map(|it| it.routes).collect();
    sizes.sort_unstable();
    sizes.dedup();
    sizes
}

fn fewest(record: &Record) -> u32 {
    sizes(record).first().copied().unwrap_or_default()
}

/// Nanoseconds per request, by round.
fn windows(record: &Record, load: Load, routes: u32) -> Vec<(u32, f64)> {
    let alike = |it: &&Requests| it.load == load && it.routes == routes;
    let windows = record.requests.iter().filter(alike);
    windows
        .map(|it| (it.round, it.cpu_ns as f64 / f64::from(it.requests)))
        .collect()
}

fn ratio(record: &Record, load: Load, routes: u32) -> Option<Spread> {
    let few = windows(record, load, fewest(record));
    Spread::of(paired_ratios(&windows(record, load, routes), &few))
}
