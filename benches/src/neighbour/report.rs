//! The row's table, verdict and method.

use std::fmt::{self, Write};

use harness::bench::statistics::{Spread, shown};

use super::noise::{CROWD, FLOODERS};
use super::steady::{CONNECTIONS, RATE};
use super::{MAX_RATE, MAX_REQUESTS, Results, Scenario, Window};
use crate::contender::Contender;
use crate::row::Row;

/// One contender in one scenario, over all rounds.
struct Line {
    contender: Contender,
    /// Milliseconds; `None` if no request succeeded.
    p99: Option<Spread>,
    whole_p99: Option<Spread>,
    errors: u32,
    requests: u32,
}

fn lines(windows: &[Window], scenario: Scenario) -> Vec<Line> {
    let line = |contender| {
        let own = windows
            .iter()
            .filter(|it| (it.scenario, it.contender) == (scenario, contender));
        let spread = |micros: fn(&Window) -> Option<u32>| {
            Spread::of(
                own.clone()
                    .filter_map(|it| Some(f64::from(micros(it)?) / 1e3)),
            )
        };
        Line {
            contender,
            p99: spread(|it| it.p99_us),
            whole_p99: spread(|it| it.whole_p99_us),
            errors: own.clone().map(|it| it.errors).sum(),
            requests: own.clone().map(|it| it.requests).sum(),
        }
    };
    let all = Contender::ALL.into_iter().map(line);
    all.filter(|it| it.requests > 0).collect()
}

/// Whether the router had no errors and a median p99 no worse than any peer's. `None` without both.
fn verdict(lines: &[Line]) -> Option<bool> {
    let router = lines.iter().find(|it| it.contender == Contender::Router)?;
    let peers = lines.iter().filter(|it| it.contender.is_peer());
    let best = peers
        .filter_map(|it| Some(it.p99?.median))
        .reduce(f64::min)?;
    Some(router.errors == 0 && router.p99.is_some_and(|it| it.median <= best))
}

pub(crate) fn write_table(text: &mut String, results: &Results) -> fmt::Result {
    if results.windows.is_empty() {
        return Ok(());
    }
    writeln!(
        text,
        "## Noisy neighbour\n\n{}.\n",
        Row::NoisyNeighbour.title()
    )?;
    writeln!(
        text,
        "| Tenant A | | B's typical p99, ms | B's p99 with machine stalls, ms | B's errors | Target |\n|---|---|---|---|---|---|"
    )?;
    for scenario in Scenario::ALL {
        let lines = lines(&results.windows, scenario);
        for line in &lines {
            let [p99, whole] = [line.p99, line.whole_p99]
                .map(|it| it.map_or_else(String::new, |it| shown(&it, 2)));
            let target = match verdict(&lines).filter(|_| line.contender == Contender::Router) {
                Some(true) => "met",
                Some(false) => "**missed**",
                None => "",
            };
            let (title, name) = (scenario.title(), line.contender.name());
            writeln!(
                text,
                "| {title} | {name} | {p99} | {whole} | {} of {} | {target} |",
                line.errors, line.requests
            )?;
        }
    }
    writeln!(
        text,
        "
Target: no errors, and a [typical p99](#method) no worse than the best peer's. Tenant B sends {RATE} requests per second
over {CONNECTIONS} connections; latency counts from when a request was due. Tenant A is limited to
{MAX_REQUESTS} requests in flight and {MAX_RATE} per second. Its flood is {FLOODERS} connections that send as fast as
they can. Otherwise it keeps {CROWD} requests open, replaces about 100 of them per second, and reads at
most 160 KiB per second from each. A's clients and backend run at idle priority. The pingora proxy
has no limits and does not take part.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_needs_no_errors_and_the_lowest_p99() {
        let window = |contender, errors, p99_us| Window {
            scenario: Scenario::Flood,
            round: 0,
            contender,
            requests: 100,
            errors,
            p99_us,
            whole_p99_us: p99_us,
        };
        for (errors, p99, met) in [
            (0, Some(900), true),
            (1, Some(900), false),
            (0, Some(1_100), false),
            (100, None, false),
        ] {
            let windows = [
                window(Contender::Router, errors, p99),
                window(Contender::Nginx, 0, Some(2_000)),
                window(Contender::Haproxy, 0, Some(1_000)),
            ];
            assert_eq!(verdict(&lines(&windows, Scenario::Flood)), Some(met));
            assert_eq!(verdict(&lines(&windows[..1], Scenario::Flood)), None);
        }
    }
}
