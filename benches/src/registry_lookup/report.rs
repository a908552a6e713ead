//! The tables on lookups, and their method.

use std::fmt::{self, Write};

use harness::bench::statistics::Spread;

use super::record::{Measured, Record};

/// A column of the table of lookups and changes.
struct Column {
    title: &'static str,
    value: fn(&Measured) -> f64,
    digits: usize,
}

const COLUMNS: [Column; 5] = [
    Column {
        title: "Lookup, same 10 hosts, ns",
        value: |it| it.same_hosts,
        digits: 1,
    },
    Column {
        title: "Lookup, any host, ns",
        value: |it| it.any_host,
        digits: 0,
    },
    Column {
        title: "Any host in a plain hash map, ns",
        value: |it| it.any_host_plain_map,
        digits: 0,
    },
    Column {
        title: "Table edit, µs",
        value: |it| it.edit / 1_000.0,
        digits: 1,
    },
    Column {
        title: "Change until published, µs",
        value: |it| it.change / 1_000.0,
        digits: 1,
    },
];

/// The tables.
pub(crate) fn tables(record: &Record) -> String {
    let mut text = String::new();
    write_tables(&mut text, record).expect("writing to a String does not fail");
    text
}

/// How it was measured.
pub(crate) fn method(record: &Record) -> String {
    format!(
        "\
- One process on core {} uses the router's allocator (mimalloc) and control plane, loaded from a registry in batches.
  Each of the {} rounds measures every size, in rotating order. Times are the thread's CPU time.
- Each tenant has two rules, an exact name and a wildcard, with the same three endpoints. Looking up the exact name takes
  one hash; a name under the wildcard takes three.
- `Same 10 hosts` are in every table and stay in the CPU caches, so this is the table's own cost, which must not grow.
- `Any host` picks a random host, so a large table is read from main memory. The plain hash map (hashbrown, keyed by the
  whole name) shows how much of the growth is due to the hardware.
- `Table edit` copies the table, removes and reinserts one rule, and drops the copy. `Change until published` moves one
  endpoint through `Control::apply_registry`, including the freeing of superseded snapshots.
- Memory is the growth in PSS of a separate process. It covers the control plane (table, upstreams, endpoints and their
  indexes), but not the follower's records.
",
        record.settings.core, record.settings.rounds
    )
}

fn write_tables(text: &mut String, record: &Record) -> fmt::Result {
    let titles: Vec<_> = COLUMNS.iter().map(|it| it.title).collect();
    writeln!(text, "| Routes | {} |", titles.join(" | "))?;
    writeln!(text, "|---{}|", "|---".repeat(COLUMNS.len()))?;
    for &size in &record.settings.sizes {
        write!(text, "| {size} |")?;
        for column in &COLUMNS {
            let values = of_size(record, size).map(column.value);
            write!(text, " {} |", shown(Spread::of(values), column.digits))?;
        }
        writeln!(text)?;
    }
    writeln!(text, "\n| Routes | Memory per route, bytes |\n|---|---|")?;
    for memory in &record.memory {
        let bytes = memory.after.saturating_sub(memory.before);
        // Of few routes, one page of memory more or less is most of it.
        let per_route = match memory.routes {
            0..10_000 => "too few to measure".to_owned(),
            routes => format!("{:.0}", bytes as f64 / f64::from(routes)),
        };
        writeln!(text, "| {} | {per_route} |", memory.routes)?;
    }
    writeln!(text)
}

fn of_size(record: &Record, size: u32) -> impl Iterator<Item = &Measured> {
    record.measured.iter().filter(move |it| it.routes == size)
}

fn shown(spread: Option<Spread>, digits: usize) -> String {
    let Some(Spread {
        median,
        least,
        most,
    }) = spread
    else {
        return String::new();
    };
    format!("{median:.digits$} ({least:.digits$} to {most:.digits$})")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry_lookup::record::{Memory, Settings};

    fn record(largest: f64) -> Record {
        let measured = |routes, same_hosts| Measured {
            round: 0,
            routes,
            same_hosts,
            any_host: 300.0,
            any_host_plain_map: 310.0,
            edit: 7_000.0,
            change: 20_000.0,
        };
        Record {
            settings: Settings {
                rounds: 1,
                sizes: vec![10, 1_000_000],
                core: 0,
            },
            memory: vec![Memory {
                routes: 1_000_000,
                before: 1_000,
                after: 500_001_000,
            }],
            measured: vec![measured(10, 10.0), measured(1_000_000, largest)],
        }
    }

    #[test]
    fn rows_have_their_units() {
        let text = tables(&record(11.0));
        let row = "| 1000000 | 11.0 (11.0 to 11.0) | 300 (300 to 300) | 310 (310 to 310) \
                   | 7.0 (7.0 to 7.0) | 20.0 (20.0 to 20.0) |";
        assert!(text.contains(row), "{text}");
        assert!(text.contains("| 1000000 | 500 |"), "{text}");
    }
}
