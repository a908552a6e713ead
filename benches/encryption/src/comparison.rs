//! Interleaved rounds with and without encryption, and their section of the result page.

use std::fmt;

use anyhow::Result;
use harness::bench::rounds;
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
#[derive(Serialize)]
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
    let variants = [Variant::Plain, Variant::Encrypted];
    let results = rounds::interleave(rounds, &variants, |variant, _| measure(*variant))?;
    let names = names.map(Into::<String>::into);
    Ok(std::array::from_fn(|index| {
        let values = |of: &[(u32, [f64; N])]| of.iter().map(|it| (it.0, it.1[index])).collect();
        Row {
            name: names[index].clone(),
            plain: values(&results[0]),
            encrypted: values(&results[1]),
        }
    }))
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
