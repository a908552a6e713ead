//! nodeguard-cost.md, and the tables for the terminal.

use std::fmt::{self, Write};

use harness::bench::results::{heading, render};
use harness::bench::statistics::{Spread, paired_ratios, shown};

use crate::cell::{Group, Scenario};
use crate::change::{Change, Method, Operation, SIZES};
use crate::contender::Contender;
use crate::deny_list::{DenyListCost, Exchange};
use crate::paths::{Path, RoundTrip};
use crate::record::Record;
use crate::summary::{CellSummary, ROUNDS_FOR_A_VERDICT};

/// The page for docs/results.
pub(crate) fn document(record: &Record) -> String {
    let heading = heading(
        "Node guard performance",
        record.settings.rounds,
        &record.machine,
    );
    render(
        heading,
        record,
        &[
            write_paths,
            write_deny_list,
            write_summary,
            write_idle,
            write_method,
        ],
    )
}

/// The tables alone, for the terminal.
pub(crate) fn tables(record: &Record) -> String {
    let text = render(String::new(), record, &[write_paths, write_deny_list]);
    if record.windows.is_empty() {
        return text;
    }
    render(text, record, &[write_summary, write_details])
}

/// nodeguard's time as a multiple of the fastest alternative's.
struct Comparison {
    ratio: Spread,
    rounds: usize,
}

const WON: &str = "won";
const LOST: &str = "**lost**";

impl Comparison {
    fn of_packets(summary: &CellSummary) -> Option<Self> {
        let (best, own) = (summary.best_peer()?, summary.line(Contender::NodeguardTcx)?);
        Some(Self {
            ratio: best.ratio?,
            rounds: best.windows.min(own.windows),
        })
    }

    fn of_changes(changes: &[Change], operation: Operation, size: u16) -> Option<Self> {
        let of = |method| milliseconds(changes, method, operation, size);
        let (_, best) = [Method::NftFile, Method::IpsetRestore]
            .into_iter()
            .map(of)
            .filter_map(|it| Some((Spread::of(it.iter().map(|(_, ms)| *ms))?.median, it)))
            .min_by(|one, other| one.0.total_cmp(&other.0))?;
        let ratios = paired_ratios(&of(Method::Daemon), &best);
        let rounds = ratios.len();
        Some(Self {
            ratio: Spread::of(ratios)?,
            rounds,
        })
    }

    fn result(&self) -> &'static str {
        if self.rounds < ROUNDS_FOR_A_VERDICT {
            "inconclusive: too few rounds"
        } else if self.ratio.least > 1.0 {
            LOST
        } else if self.ratio.most < 1.0 {
            WON
        } else {
            "inconclusive: the rounds disagree"
        }
    }
}

/// The time of a change, by round.
fn milliseconds(
    changes: &[Change],
    method: Method,
    operation: Operation,
    size: u16,
) -> Vec<(u32, f64)> {
    changes
        .iter()
        .filter(|it| (it.method, it.operation, it.size) == (method, operation, size))
        .map(|it| (it.round, it.wall_ns as f64 / 1e6))
        .collect()
}

fn write_paths(text: &mut String, record: &Record) -> fmt::Result {
    let trips = &record.round_trips;
    if trips.is_empty() {
        return Ok(());
    }
    writeln!(text, "## Round trips

CPU time of a one-byte round trip on an open TCP connection, in µs: the median, with the range over all rounds in parentheses. The
ratio is [nodeguard's](../design/nodeguard.md) time divided by that of a plain nftables firewall, which accepts established flows in its first rule.

| Path | No firewall | nftables | nodeguard | Ratio |
|---|---|---|---|---|")?;
    for path in Path::ALL {
        let of = |value: fn(&RoundTrip) -> f64| {
            Spread::of(trips.iter().filter(|it| it.path == path).map(value))
        };
        writeln!(
            text,
            "| {} | {} | {} | {} | {} |",
            path.title(),
            maybe(of(|it| it.base_us), 1),
            maybe(of(|it| it.plain_us), 1),
            maybe(of(|it| it.guard_us), 1),
            maybe(of(|it| it.ratio), 2),
        )?;
    }
    writeln!(text, "
One thread runs both ends, and the firewalls take turns in short bursts. Pods reach each other through a bridge, VXLAN and a second
VXLAN device in place of WireGuard, so encryption is not included. Both workers have the firewall, and always kube-proxy's NAT.
")
}

fn write_deny_list(text: &mut String, record: &Record) -> fmt::Result {
    if record.deny_list.is_empty() {
        return Ok(());
    }
    writeln!(text, "## Deny list

CPU time of a visitor who is not on the list, in µs, at an edge host without a list and at one with 100,000 IPv4 ranges. It is measured
like the round trips, and includes both ends. There is one visitor, so the lookups hit the processor's cache.

| Exchange | No list | With the list | Ratio |
|---|---|---|---|")?;
    for exchange in Exchange::ALL {
        let of = |value: fn(&DenyListCost) -> f64| {
            Spread::of(
                record
                    .deny_list
                    .iter()
                    .filter(|it| it.exchange == exchange)
                    .map(value),
            )
        };
        writeln!(
            text,
            "| {} | {} | {} | {} |",
            exchange.title(),
            maybe(of(|it| it.without_us), 1),
            maybe(of(|it| it.with_us), 1),
            maybe(of(|it| it.ratio), 2),
        )?;
    }
    writeln!(text)
}

fn write_summary(text: &mut String, record: &Record) -> fmt::Result {
    writeln!(text, "## Single packets and policy changes

nodeguard's time in its default mode, as a multiple of the fastest alternative's (iptables with ipset, or nftables). Below 1 is
better. Each row covers several cases and shows the range of their medians. A case is won or lost only if every round agrees.

| Measurement | Relative time | Cases won | Lost | Inconclusive |
|---|---|---|---|---|")?;
    let summaries = CellSummary::of(record);
    for scenario in Scenario::ALL {
        let cells = summaries.iter().filter(|it| it.cell.scenario == scenario);
        let cases: Vec<_> = cells.filter_map(Comparison::of_packets).collect();
        write_summary_row(text, scenario.title(), &cases)?;
    }
    for operation in Operation::ALL {
        let of = |size| Comparison::of_changes(&record.changes, operation, size);
        let cases: Vec<_> = SIZES.into_iter().filter_map(of).collect();
        write_summary_row(text, operation.name(), &cases)?;
    }
    writeln!(text, "
Policy changes are measured with 10 and with 1,000 peers, and a provisioned cluster has at most 105 nodes.
The [design](../design/nodeguard.md#the-cost-of-a-packet) explains the cost of a packet.
")
}

fn write_summary_row(text: &mut String, title: &str, cases: &[Comparison]) -> fmt::Result {
    let Some(Spread { least, most, .. }) = Spread::of(cases.iter().map(|it| it.ratio.median))
    else {
        return Ok(());
    };
    let [won, lost] =
        [WON, LOST].map(|result| cases.iter().filter(|it| it.result() == result).count());
    let inconclusive = cases.len() - won - lost;
    writeln!(
        text,
        "| {title} | {least:.2}× to {most:.2}× | {won} | {lost} | {inconclusive} |"
    )
}

fn write_method(text: &mut String, record: &Record) -> fmt::Result {
    writeln!(
        text,
        "## Method\n\nGenerated by `{}`, which also prints a table of each case, and leaves the raw data and the alternatives' rules in `target/results`.\n",
        record.command
    )?;
    let versions = record.versions.iter().map(|(name, it)| (&**name, &**it));
    let others: Vec<_> = [("Spectre v2", &*record.spectre)]
        .into_iter()
        .chain(versions)
        .collect();
    writeln!(text, "{}", record.machine.table(&others))?;
    let settings = &record.settings;
    let (sending, overhead) = if settings.live {
        (format!("An XDP program (BPF_PROG_TEST_RUN with BPF_F_TEST_XDP_LIVE_FRAMES) sends the frames in batches of {}. They reach a native XDP
  program as they would from a NIC, and only those that pass it get an skb.", settings.batch), "an XDP program that drops every frame")
    } else {
        ("A packet socket sends the frames one by one, because this kernel cannot run BPF programs on live frames. A native XDP program
  must copy each from an skb, so XDP costs more here than on a physical NIC.".to_owned(), "frames of a protocol that the node does not handle")
    };
    let disturbed: u32 = record.windows.iter().map(|it| it.disturbed).sum();
    let counted: usize = record.windows.iter().map(|it| it.bursts.len()).sum();
    writeln!(
        text,
        "\
- Each firewall has its own node of each type: a network namespace behind a veth pair. Only one receives packets at a time.
  Each of the {rounds} rounds measures all of them, in rotating order.
- Ratios are computed within a round, so they can differ from the ratio of the medians.
- Every firewall enforces the same default-deny policy before DNAT. It admits peers, a router to its port, SSH and one exposed port
  from listed sources, replies, DHCP and neighbour discovery.
- Packets are UDP, 60 bytes over IPv4 and 66 over IPv6, from sources in random order: 8,192 untrusted ones for `drop` (to an isolated
  port) and `drop-unlisted`, all peers for `pass-peer`, and 1,024 for `pass-exposed` and `pass-reply`.
- {sending}
- The sending thread on core {core} also runs the node's softirq, so its CPU time is the packets' whole cost, without sampling.
  The CPU time of the core's ksoftirqd is added. Deferred work that is charged to the idle core is not included: this affects IPv6
  reverse-path lookups, each of which leaves a route to free.
- The benchmark's overhead is measured with {overhead}, and subtracted within the round.
- An accepted packet reaches a UDP socket whose filter discards it. Connection tracking sees an established flow, which
  the source opened (for `pass-reply`, the node).
- A measurement window is the median of {bursts} bursts of {frames} frames, after one warm-up burst, at real-time priority. A burst is
  repeated if the thread was preempted or the hypervisor stole time; a window is attempted up to three times. This run counted
  {counted} bursts, skipped {disturbed} and discarded {discarded} windows.
- The run fails unless the node's counters show that all frames arrived and were accepted or dropped as the policy requires.
- The alternatives accept established flows in their first rule. Unlike with nodeguard, a removed peer therefore keeps its
  connections. They also check no reverse path and do not filter pods. Calico, Cilium and Talos themselves are not measured.
- Policy changes are timed by wall clock on one core, over {change_rounds} rounds: `nft` and `ipset` from start to exit, with their input
  files already written; the daemon from the peer file's arrival to its response,
  which includes reading the file, the [lockout safeguards](../../ARCHITECTURE.md#nodeguard-the-life-of-a-policy-and-of-a-packet) and saving the policy. Every peer has an IPv4 and an IPv6 address.

Node types:
",
        rounds = settings.rounds,
        core = settings.measured_core,
        bursts = settings.bursts,
        frames = settings.frames,
        discarded = record.discarded.len(),
        change_rounds = settings.change_rounds,
    )?;
    for group in Group::ALL {
        writeln!(text, "- `{}`: {}.", group.name(), group.title())?;
    }
    Ok(())
}

fn write_details(text: &mut String, record: &Record) -> fmt::Result {
    let summaries = CellSummary::of(record);
    write_ratios(text, &summaries)?;
    write_costs(text, &summaries)?;
    write_changes(text, &record.changes)?;
    write_idle(text, record)
}

/// The first two columns of a table about packets.
fn case(summary: &CellSummary) -> String {
    let cell = &summary.cell;
    let (scenario, family) = (cell.scenario.name(), cell.family.name());
    format!("{scenario}, {family} | {}", cell.group.name())
}

fn write_ratios(text: &mut String, summaries: &[CellSummary]) -> fmt::Result {
    writeln!(text, "## Packets: comparison by case

Ratios to the fastest alternative: the median, with the range over all rounds in parentheses. The fastest burst is the one least
affected by other load on the machine. The lower bound is an empty BPF program plus one nftables rule on the connection's state.

| Packet | Node | Fastest alternative | nodeguard | nodeguard, fastest burst | Lower bound | Result |
|---|---|---|---|---|---|---|")?;
    for summary in summaries {
        let (Some(best), Some(comparison)) = (summary.best_peer(), Comparison::of_packets(summary))
        else {
            continue;
        };
        let fastest = summary.least_ratio(Contender::NodeguardTcx);
        // It lets everything pass.
        let floor = best.floor.filter(|_| summary.cell.scenario.is_allowed());
        writeln!(
            text,
            "| {} | {} | {} | {} | {} | {} |",
            case(summary),
            best.contender.name(),
            shown(&comparison.ratio, 2),
            fastest.map_or_else(String::new, |it| format!("{it:.2}")),
            maybe(floor, 2),
            comparison.result(),
        )?;
    }
    writeln!(text)
}

fn write_costs(text: &mut String, summaries: &[CellSummary]) -> fmt::Result {
    let mut contenders = Contender::ALL.to_vec();
    contenders.retain(|it| summaries.iter().any(|cell| cell.line(*it).is_some()));
    let names: Vec<_> = contenders.iter().map(|it| it.name()).collect();
    writeln!(text, "## Packets: CPU time

Median nanoseconds per packet. A dropped packet can cost less than with no guard, because it never reaches a socket.
")?;
    writeln!(text, "| Packet | Node | {} |", names.join(" | "))?;
    writeln!(text, "{}|", "|---".repeat(names.len() + 2))?;
    for summary in summaries {
        write!(text, "| {} |", case(summary))?;
        for contender in &contenders {
            match summary.line(*contender) {
                Some(line) => write!(text, " {:.0} |", line.cost.median)?,
                None => write!(text, " |")?,
            }
        }
        writeln!(text)?;
    }
    writeln!(text)
}

fn write_changes(text: &mut String, changes: &[Change]) -> fmt::Result {
    if changes.is_empty() {
        return Ok(());
    }
    let names = Method::ALL.map(Method::name);
    writeln!(
        text,
        "## Policy changes

Milliseconds until the change is active: the median, with the range over all rounds in parentheses.
"
    )?;
    writeln!(
        text,
        "| Change | Peers | {} | Daemon / fastest alternative | Result |",
        names.join(" | ")
    )?;
    writeln!(text, "{}|", "|---".repeat(names.len() + 4))?;
    for operation in Operation::ALL {
        for size in SIZES {
            let Some(comparison) = Comparison::of_changes(changes, operation, size) else {
                continue;
            };
            write!(text, "| {} | {size} |", operation.name())?;
            for method in Method::ALL {
                let times = milliseconds(changes, method, operation, size);
                let spread = Spread::of(times.iter().map(|(_, ms)| *ms));
                write!(text, " {} |", maybe(spread, 3))?;
            }
            let ratio = shown(&comparison.ratio, 2);
            writeln!(text, " {ratio} | {} |", comparison.result())?;
        }
    }
    writeln!(text)
}

fn write_idle(text: &mut String, record: &Record) -> fmt::Result {
    if record.idle.is_empty() {
        return Ok(());
    }
    writeln!(
        text,
        "## Idle daemon

| Node | Mode | Memory (PSS), MiB | CPU time | Period |
|---|---|---|---|---|"
    )?;
    for idle in &record.idle {
        writeln!(
            text,
            "| {} | {} | {:.1} | {:.1} ms | {:.0} s |",
            idle.group.name(),
            idle.contender.name(),
            idle.pss_bytes as f64 / f64::from(1 << 20),
            idle.cpu_ns as f64 / 1e6,
            idle.seconds
        )?;
    }
    writeln!(text)
}

fn maybe(spread: Option<Spread>, digits: usize) -> String {
    spread.map_or_else(String::new, |it| shown(&it, digits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_case_is_won_or_lost_only_if_enough_rounds_agree() {
        let case = |ratios: [f64; 3], rounds| Comparison {
            ratio: Spread::of(ratios).unwrap(),
            rounds,
        };
        let cases = [
            case([0.4, 0.5, 0.9], 7),
            case([1.1, 1.2, 1.3], 7),
            case([0.9, 1.5, 1.6], 7),
            case([1.1, 1.2, 1.3], 6),
        ];
        let mut row = String::new();
        write_summary_row(&mut row, "Drop", &cases).unwrap();
        assert_eq!(row, "| Drop | 0.50× to 1.50× | 1 | 1 | 2 |\n");
    }
}
