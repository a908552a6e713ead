//! router.md, and the tables for the terminal.

use std::fmt::{self, Write};

use harness::bench::results::{heading, render};
use harness::bench::statistics::shown;

use crate::backend::{DOWNLOAD_BYTES, IMAGE_BYTES};
use crate::contender::Contender;
use crate::load::PAGE_IMAGES;
use crate::neighbour::{self, steady::CONNECTIONS};
use crate::network::{LONG_LINE, SLOW_LINE};
use crate::record::Record;
use crate::row::{RESTART_ROUNDS, Unit};
use crate::summary::RowSummary;
use crate::tenants::TENANTS;
use crate::window::{ACTIVE_AT_A_TIME, BUSY_RATE, LATENCY_RATE};

/// The peers, in the order of the page's columns.
const PEERS: [Contender; 4] = [
    Contender::Nginx,
    Contender::Haproxy,
    Contender::Pingora,
    Contender::Caddy,
];

/// The page for docs/results.
pub(crate) fn document(record: &Record) -> String {
    let heading = heading("Router benchmark", record.settings.rounds, &record.machine);
    render(
        heading,
        record,
        &[
            write_summary,
            write_neighbour,
            write_method,
            write_discarded,
        ],
    )
}

/// The tables alone, for the terminal.
pub(crate) fn tables(record: &Record) -> String {
    render(String::new(), record, &[write_rows, write_neighbour])
}

fn write_rows(text: &mut String, record: &Record) -> fmt::Result {
    RowSummary::of(record)
        .iter()
        .try_for_each(|summary| write_row(text, summary))
}

fn write_neighbour(text: &mut String, record: &Record) -> fmt::Result {
    neighbour::report::write_table(text, &record.neighbour)
}

fn write_summary(text: &mut String, record: &Record) -> fmt::Result {
    let summaries = RowSummary::of(record);
    if summaries.iter().all(|it| it.best_peer.is_none()) {
        return Ok(());
    }
    writeln!(
        text,
        "\
The router runs behind its node guard, beside NGINX, HAProxy, Caddy and a proxy built on pingora behind an equivalent nftables
firewall. Each figure is the median of all rounds, and lower is better. In each round, the router's cost is divided by that of the
alternative with the lowest median. The last column is the median of those ratios, so it can differ from the ratio of the medians beside it.
If its 95 % confidence interval includes 1, the run shows no difference.

| Measurement | Unit | Router | NGINX | HAProxy | pingora | Caddy | Ratio to the best alternative |
|---|---|---|---|---|---|---|---|"
    )?;
    for summary in &summaries {
        let Some((_, ratio)) = summary.best_peer else {
            continue;
        };
        let cost = |contender| {
            let line = summary.lines.iter().find(|it| it.contender == contender);
            line.map_or_else(String::new, |it| format!("{:.1}", it.cost.median))
        };
        writeln!(
            text,
            "| {} | {} | {} | {} | {} |",
            summary.row.title(),
            summary.row.unit().label(),
            cost(Contender::Router),
            PEERS.map(cost).join(" | "),
            ratio.shown(2),
        )?;
    }
    writeln!(text)
}

fn write_row(text: &mut String, summary: &RowSummary) -> fmt::Result {
    let (row, unit) = (summary.row, summary.row.unit());
    let cpu = unit == Unit::CpuPerRequest;
    writeln!(text, "### {}: {}\n", row.name(), row.title())?;
    let columns = if cpu {
        " requests/s | Core busy | System calls per request |"
    } else {
        ""
    };
    let label = unit.label();
    writeln!(
        text,
        "| | {label}: median (range) |{columns} router / this (95 % interval) | Windows |"
    )?;
    writeln!(
        text,
        "|---|---|{}---|---|",
        if cpu { "---|---|---|" } else { "" }
    )?;
    for line in &summary.lines {
        let ratio = line
            .router_ratio
            .map_or_else(String::new, |ratio| ratio.shown(3));
        write!(
            text,
            "| {} | {} |",
            line.contender.name(),
            shown(&line.cost, 2)
        )?;
        if let Some(load) = line.load {
            let busy = load.busy.median * 100.0;
            let calls = line
                .system_calls
                .map_or_else(String::new, |it| format!("{it:.2}"));
            write!(text, " {:.0} | {busy:.0} % | {calls} |", load.rate.median)?;
        }
        writeln!(text, " {ratio} | {} |", line.windows)?;
    }
    writeln!(text)
}

fn write_discarded(text: &mut String, record: &Record) -> fmt::Result {
    if record.discarded.is_empty() {
        return writeln!(text, "No window was discarded.");
    }
    writeln!(text, "Windows discarded because of an error:\n")?;
    for discarded in &record.discarded {
        let (row, contender) = (discarded.row.name(), discarded.contender.name());
        let reason = discarded.reason.lines().next().unwrap_or_default();
        writeln!(
            text,
            "- {row}, round {}, {contender}: {reason}",
            discarded.round
        )?;
    }
    writeln!(text)
}

fn write_method(text: &mut String, record: &Record) -> fmt::Result {
    let settings = &record.settings;
    let (rig, core) = (settings.rig_core, settings.contender_core);
    writeln!(text, "## Method\n")?;
    let client = format!(
        "{}; rustls for handshakes, tenants, latency and idle connections; quinn for HTTP/3",
        record.client
    );
    let contenders = record.contenders.iter();
    let contenders = contenders.map(|it| (it.contender.name(), &*it.version));
    let others: Vec<_> = [("Client", &*client)]
        .into_iter()
        .chain(contenders)
        .collect();
    text.push_str(&record.machine.table(&others));
    let (rounds, idle) = (settings.rounds, settings.idle_connections);
    let seconds = settings.seconds;
    let (image_kb, download_mib) = (IMAGE_BYTES / 1_000, DOWNLOAD_BYTES >> 20);
    let [slow_line, long_line] = [SLOW_LINE, LONG_LINE].map(|it| {
        let mbit = it.kbit_per_second / 1_000;
        format!(
            "{mbit} Mbit/s with a round trip of {} ms",
            it.round_trip.as_millis()
        )
    });
    writeln!(
        text,
        "
`./x bench router --rounds {rounds} --seconds {seconds}` writes this page, and prints each figure's range. The raw numbers and the configurations are in `target/results`.

- Each contender has one thread, pinned to core {core}. Client and backend share core {rig}. There are
  {rounds} rounds; in each, every contender gets the same load in turn, for one *window*, and the order rotates. The memory
  rows and the noisy neighbour start a new process for each window, and have at most {RESTART_ROUNDS} rounds.
- The router's network namespace has the node guard of an edge host, and the alternatives' has
  [an nftables firewall](../../benches/src/firewall.rs). Each run checks that both drop an unlisted port, and track
  neither client nor backend connections. Client and backend are connected by veth links.
- On a veth link, the sender's core also receives the packet. So CPU rows include the filtering of what a contender
  sends, but little of what it receives. Times include both. See also [the guard's cost per packet](nodeguard-cost.md).
- `./x bench` builds the router as `./x package` does, and the pingora proxy with the same profile.
- Ratios are computed within a round, so that a disturbance of a whole round cancels out. A window
  counts only if every request succeeded with the expected status. A warm-up is not counted.
- The interval is the sign test's: two of the rounds' ratios, chosen by rank. It assumes independent rounds
  but no distribution, and says nothing about other machines.
- CPU is the user and kernel time of the contender's processes, divided by requests. Every contender sets the same forwarding headers.
- HTTP/1.1 rows use 32 connections. HTTP/2 and HTTP/3 rows use 16, with 16 streams each for 1 KiB and 4 for
  64 KiB. The backend is NGINX, serving from memory over keep-alive connections.
- TLS on both sides is the path to a cluster's ingress: HTTP/1.1 over kept-alive TLS 1.3 connections, with both
  certificates verified. The backend allows only TLS_AES_128_GCM_SHA256. Other rows forward plain HTTP.
- Each of the {TENANTS} tenants has its own host, upstream, client certificate and backend connection. They get
  requests for 1 KiB in turn, over 32 shared HTTP/1.1 connections under one wildcard certificate. The access
  logs are JSON, in a file in memory; a window counts only if every request and tenant is logged. NGINX buffers
  64 KiB. HAProxy sends its ring buffer to a Unix socket, and is not charged for writing the file.
- The client offers TLS_AES_128_GCM_SHA256 and X25519 only (TLS 1.2: ECDHE-ECDSA-AES128-GCM-SHA256),
  checks that it got them, and never resumes a session. All contenders use one ECDSA P-256
  certificate. The machine's OpenSSL configuration is ignored.
- Latency: {LATENCY_RATE}, or at the high rate {BUSY_RATE}, requests per second over {CONNECTIONS} connections, counted from when a request was due.
  Client, backend and contender have real-time priority, and an idle-priority loop keeps both cores awake.
  The typical p99 is the median of the p99s of each quarter second, because the virtual machine's own
  stalls decide the p99 of a whole window.
- The page is {PAGE_IMAGES} images of {image_kb} kB, requested at once over a line of {slow_line}.
  The download is {download_mib} MiB from a backend behind a line of {long_line}; the kernel
  sizes the alternatives' socket buffers. Both use a new HTTP/2 connection, and are timed from h2load's start to its exit.
- Memory is the proportional set size of a new process while no other contender runs, without the kernel's socket buffers. The
  peak is taken during the four HTTP/1.1 and HTTP/2 request rows. The idle figure is the growth for {idle} TLS 1.3
  connections that carried one request each. Active connections use HTTP/1.1, and {ACTIVE_AT_A_TIME} of them have a request in flight.
- NGINX and HAProxy are Debian testing's, with their own libraries, and
  [tuned](../../benches/src/contenders): upstream keep-alive; for NGINX 64 KiB buffers and no response
  buffering; for HAProxy splice in passthrough, and its default buffers, since larger ones cost it more.
  NGINX sends QUIC packets in batches (GSO), as HAProxy and Caddy do by default. Caddy is conda-forge's, with `GOGC=400`, and takes part only in
  the rows of HTTP/3. The pingora proxy has no HTTP/3, passthrough or access log.\n"
    )
}

#[cfg(test)]
#[path = "report_tests.rs"]
mod tests;
