//! What the matrix and its mutation check found, as a table for people and as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use serde_json::{Value, json};

use super::case::Group;
use super::guard::Mode;
use super::matrix::{Outcome, Tally};

/// The outcome of a pass in each mode.
#[derive(Debug, Default)]
pub struct Results {
    outcomes: BTreeMap<Mode, Outcome>,
}

impl Results {
    /// Takes in a pass: the first of its mode, or more cases for it.
    pub fn add(&mut self, mode: Mode, outcome: Outcome) {
        let all = self.outcomes.entry(mode).or_default();
        for (group, more) in outcome.groups {
            let tally = all.groups.entry(group).or_default();
            tally.cases += more.cases;
            tally.open += more.open;
            tally.packets += more.packets;
        }
        all.failures.extend(outcome.failures);
        all.took += outcome.took;
    }

    /// Everything that went wrong, a line each.
    #[must_use]
    pub fn failures(&self) -> Vec<String> {
        let all = self.outcomes.iter();
        all.flat_map(|(mode, outcome)| {
            let failures = outcome.failures.iter();
            failures.map(|failure| format!("{}: {failure}", mode.name()))
        })
        .collect()
    }

    /// Two tables with modes in columns: the totals, then the groups of cases.
    #[must_use]
    pub fn table(&self) -> String {
        let mut text = self.head("total");
        text.push_str("\n| cases (allowed through) |");
        for outcome in self.outcomes.values() {
            text.push_str(&cell(Some(outcome.total())));
        }
        text.push_str("\n| failed cases |");
        for outcome in self.outcomes.values() {
            let _ = write!(text, " {} |", outcome.failures.len());
        }
        text.push_str("\n| frames sent |");
        for outcome in self.outcomes.values() {
            let _ = write!(text, " {} |", outcome.total().packets);
        }
        text.push_str("\n| seconds |");
        for outcome in self.outcomes.values() {
            let _ = write!(text, " {:.2} |", outcome.took.as_secs_f64());
        }
        text.push_str("\n\n");
        text.push_str(&self.head("cases (allowed through) by group"));
        let groups: BTreeSet<Group> = self
            .outcomes
            .values()
            .flat_map(|outcome| outcome.groups.keys().copied())
            .collect();
        for group in groups {
            let _ = write!(text, "\n| {} |", group.name());
            for outcome in self.outcomes.values() {
                text.push_str(&cell(outcome.groups.get(&group).copied()));
            }
        }
        text.push('\n');
        text
    }

    fn head(&self, first_column: &str) -> String {
        let mut text = format!("| {first_column} |");
        for mode in self.outcomes.keys() {
            let _ = write!(text, " {} |", mode.name());
        }
        text.push_str("\n|---|");
        text.push_str(&"---|".repeat(self.outcomes.len()));
        text
    }

    /// The same for programs.
    #[must_use]
    pub fn json(&self) -> Value {
        let modes = self.outcomes.iter().map(|(mode, outcome)| {
            let groups = outcome.groups.iter().map(|(group, tally)| {
                let value = json!({
                    "cases": tally.cases, "open": tally.open, "frames": tally.packets,
                });
                (group.name().to_owned(), value)
            });
            let total = outcome.total();
            let value = json!({
                "cases": total.cases,
                "open": total.open,
                "frames": total.packets,
                "failures": outcome.failures.iter().map(ToString::to_string).collect::<Vec<_>>(),
                "seconds": outcome.took.as_secs_f64(),
                "groups": groups.collect::<serde_json::Map<_, _>>(),
            });
            (mode.name().to_owned(), value)
        });
        Value::Object(modes.collect())
    }
}

fn cell(tally: Option<Tally>) -> String {
    match tally {
        Some(tally) => format!(" {} ({}) |", tally.cases, tally.open),
        None => " – |".to_owned(),
    }
}
