//! From a change to the snapshot.

use std::fmt::{self, Write};

use harness::bench::statistics::{Spread, paired_ratios};

use super::super::record::{Delays, Kind, Micros, Record, Series, Storm};
use super::{number, shown, store};
use crate::registry::quantile::quantile;

/// All rounds of a store, a size and a series.
struct Group<'a> {
    kind: Kind,
    routes: u32,
    series: Series,
    rounds: Vec<&'a Delays>,
}

/// Shares of changes that a table tells of.
const SHARES: [f64; 3] = [0.5, 0.9, 0.99];

pub(super) fn write_delays(text: &mut String, record: &Record) -> fmt::Result {
    if record.delays.is_empty() {
        return Ok(());
    }
    let window = record.settings.window_ms;
    writeln!(text, "## Propagation delay\n")?;
    writeln!(
        text,
        "Milliseconds from sending a change until its commit returns, until a plain watch receives it, and until it \
         is active in the router's snapshot. Times are the median / 90th / 99th percentile of all changes. The \
         ratio compares the medians within each round.\n\
         In a router, the *follower* watches the store, and the [control plane](../design/router.md#the-control-plane) \
         publishes the routes in an immutable *snapshot*, which requests read.\n\
         The [glossary](../reference/glossary.md) explains the terms.\n"
    )?;
    writeln!(
        text,
        "| Store | Routes | Changes | Commit returned | Plain watch | Active | Active / plain watch | Snapshots \
         per change |\n|---|---|---|---|---|---|---|---|"
    )?;
    for group in groups(record) {
        let count: usize = group.rounds.iter().map(|it| it.bare.0.len()).sum();
        let snapshots: u32 = group.rounds.iter().map(|it| it.snapshots).sum();
        writeln!(
            text,
            "| {} | {} | {count}, {} | {} | {} | {} | {} | {:.2} |",
            store(group.kind),
            number(group.routes),
            match group.series {
                Series::Single => "one at a time",
                Series::Burst => "in bursts of 50",
            },
            group.quantiles(|it| &it.returned),
            group.quantiles(|it| &it.bare),
            group.quantiles(|it| &it.snapshot),
            group
                .ratio()
                .filter(|_| group.series == Series::Single)
                .map(|it| shown(&it, 2))
                .unwrap_or_default(),
            f64::from(snapshots) / count as f64,
        )?;
    }
    writeln!(
        text,
        "
- etcd keeps its data in memory (`/dev/shm`), because disk latency would hide the difference between a plain watch and
  the router. All stores share one etcd cluster, each under its own prefix. The writer has its own connection.
- The plain watch uses the follower's client library and etcd member, with its own connection, thread and runtime, and
  reads only the revision. For the embedded store, whose file is also in memory, it is a second watch on that store.
- The follower, its disk cache and the control plane run in the benchmark's process as they do in a router. A change is
  timestamped when `Control::apply_registry` returns, and is then looked up in the published snapshot.
- A change moves one endpoint of a route. Single changes are sent 10 to 30 ms after the previous batch window ends. A burst
  is 50 changes, 0.5 ms apart. Its first is published immediately and the rest wait for the window, so bursts have no ratio.
- The batch window, for which a router collects further changes after it has published one, is {window} ms.
- Stores are measured in rotating order. The three etcd members, writer, plain watch and follower share the machine's cores.
"
    )
}

pub(super) fn write_storms(text: &mut String, record: &Record) -> fmt::Result {
    if record.storms.is_empty() {
        return Ok(());
    }
    writeln!(text, "## Bulk changes\n")?;
    writeln!(text, "Milliseconds from sending the first change.\n")?;
    writeln!(
        text,
        "| Store | Routes | Changes | Per transaction | All committed | All seen by plain watch | All active | \
         Lag behind plain watch | Snapshots published |\n|---|---|---|---|---|---|---|---|---|"
    )?;
    let mut told = Vec::new();
    for storm in &record.storms {
        let key = |it: &Storm| (it.kind, it.routes, it.together);
        if told.contains(&key(storm)) {
            continue;
        }
        told.push(key(storm));
        let alike = || record.storms.iter().filter(|it| key(it) == key(storm));
        let column = |value: fn(&Storm) -> f64| {
            let spread = Spread::of(alike().map(value));
            spread.map(|it| shown(&it, 0)).unwrap_or_default()
        };
        writeln!(
            text,
            "| {} | {} | {} | {} | {} | {} | {} | {} | {} |",
            store(storm.kind),
            number(storm.routes),
            number(storm.changes),
            storm.together,
            column(|it| millis(it.committed)),
            column(|it| millis(it.heard)),
            column(|it| millis(it.published)),
            column(|it| millis(it.published) - millis(it.heard)),
            column(|it| f64::from(it.snapshots)),
        )?;
    }
    writeln!(
        text,
        "
- The setup is as above, with up to 64 transactions in flight. With one change per transaction, etcd is the bottleneck;
  with 100, the control plane is.
"
    )
}

fn groups(record: &Record) -> impl Iterator<Item = Group<'_>> {
    let mut keys = Vec::new();
    for series in [Series::Single, Series::Burst] {
        for kind in [Kind::Etcd, Kind::Embedded] {
            let rounds = record.delays.iter().filter(|it| it.kind == kind);
            let mut sizes: Vec<u32> = rounds.map(|it| it.routes).collect();
            sizes.sort_unstable();
            sizes.dedup();
            keys.extend(sizes.into_iter().map(|routes| (kind, routes, series)));
        }
    }
    keys.into_iter().map(|key| Group {
        kind: key.0,
        routes: key.1,
        series: key.2,
        rounds: record
            .delays
            .iter()
            .filter(|it| (it.kind, it.routes, it.series) == key)
            .collect(),
    })
}

impl Group<'_> {
    /// Milliseconds that a share of all changes did not exceed.
    fn quantile(&self, of: impl Fn(&Delays) -> &Micros, share: f64) -> Option<f64> {
        let rounds = self.rounds.iter();
        let all: Vec<u32> = rounds
            .flat_map(|round| of(round).0.iter().copied())
            .collect();
        quantile(&all, share).map(millis)
    }

    fn quantiles(&self, of: impl Fn(&Delays) -> &Micros) -> String {
        joined(SHARES.map(|share| self.quantile(&of, share).unwrap_or_default()))
    }

    /// How many times the bare watch's median the snapshot's is, by round.
    fn ratio(&self) -> Option<Spread> {
        let medians = |of: fn(&Delays) -> &Micros| -> Vec<(u32, f64)> {
            let rounds = self.rounds.iter();
            let median = rounds.map(|it| Some((it.round, millis(quantile(&of(it).0, 0.5)?))));
            median.flatten().collect()
        };
        let (snapshot, bare) = (medians(|it| &it.snapshot), medians(|it| &it.bare));
        Spread::of(paired_ratios(&snapshot, &bare))
    }
}

fn joined(values: [f64; 3]) -> String {
    values.map(|value| format!("{value:.2}")).join(" / ")
}

fn millis(micros: u32) -> f64 {
    f64::from(micros) / 1_000.0
}
