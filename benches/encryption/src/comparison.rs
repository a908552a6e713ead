//! Interleaved rounds with and without encryption, and their section of the result page.

use std::fmt;

use anyhow::Result;
use harness::bench::statistics::{Spread, paired_ratios, shown};
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Variant {
    Plain,
    Encrypted,
}

#[derive(Serialize)]
pub(crate) struct Comparison {
    pub(crate) title: &'static str,
    pub(crate) rows: Vec<Row>,
    /// Markdown, shown below the table.
    pub(crate) method: String,
}

/// One quantity, by round.
#[derive(Default, Serialize)]
pub(crate) struct Row {
    name: String,
    plain: Vec<(u32, f64)>,
    encrypted: Vec<(u32, f64)>,
}

/// Measures both variants in each round. `measure` returns a value for each name.
pub(crate) fn interleave<const N: usize>(
    rounds: u32,
    names: [impl Into<String>; N],
    mut measure: impl FnMut(Variant) -> Result<[f64; N]>,
) -> Result<[Row; N]> {
    let mut rows = names.map(|name| Row {
        name: name.into(),
        ..Row::default()
    });
    let mut order = [Variant::Plain, Variant::Encrypted];
    for round in 0..rounds {
        for variant in order {
            harness::interrupt::check()?;
            for (row, value) in rows.iter_mut().zip(measure(variant)?) {
                match variant {
                    Variant::Plain => row.plain.push((round, value)),
                    Variant::Encrypted => row.encrypted.push((round, value)),
                }
            }
        }
        order.reverse();
    }
    Ok(rows)
}

impl fmt::Display for Comparison {
    fn fmt(&self, page: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(page, "## {}\n", self.title)?;
        writeln!(page, "| Measurement | Plain | Encrypted | Ratio |")?;
        writeln!(page, "|---|---|---|---|")?;
        for row in &self.rows {
            let [plain, encrypted] =
                [&row.plain, &row.encrypted].map(|all| cell(all.iter().map(|it| it.1)));
            let ratio = cell(paired_ratios(&row.encrypted, &row.plain));
            writeln!(page, "| {} | {plain} | {encrypted} | {ratio} |", row.name)?;
        }
        writeln!(page, "\n{}", self.method)
    }
}

fn cell(values: impl IntoIterator<Item = f64>) -> String {
    let show = |it: Spread| shown(&it, if it.median < 10.0 { 2 } else { 0 });
    Spread::of(values).map(show).unwrap_or_default()
}
