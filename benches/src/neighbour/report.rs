//! The row's table and method.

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
        "| Tenant A | | B's typical p99, ms | B's p99 with machine stalls, ms | B's errors |\n|---|---|---|---|---|"
    )?;
    for scenario in Scenario::ALL {
        let lines = lines(&results.windows, scenario);
        for line in &lines {
            let [p99, whole] = [line.p99, line.whole_p99]
                .map(|it| it.map_or_else(String::new, |it| shown(&it, 2)));
            let (title, name) = (scenario.title(), line.contender.name());
            writeln!(
                text,
                "| {title} | {name} | {p99} | {whole} | {} of {} |",
                line.errors, line.requests
            )?;
        }
    }
    writeln!(
        text,
        "
The [method](#method) defines the typical p99. Tenant B sends {RATE} requests per second
over {CONNECTIONS} connections; latency counts from when a request was due. Tenant A is limited to
{MAX_REQUESTS} requests in flight and {MAX_RATE} per second. Its flood is {FLOODERS} connections that send as fast as
they can. Otherwise it keeps {CROWD} requests open, replaces about 100 of them per second, and reads at
most 160 KiB per second from each. A's clients and backend run at idle priority. The pingora proxy
has no limits and does not take part.\n"
    )
}
