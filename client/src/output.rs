//! Results go to standard output, and progress to standard error. Text from a cluster can neither steer the terminal nor add a line.

use anyhow::Result;
use serde::Serialize;
use terminal::output::{complain, print, printable};

pub(crate) fn one_line(text: &str) -> String {
    printable(text).replace(['\n', '\t'], " ")
}

pub(crate) fn progress(text: &str) {
    complain(&format!("{}\n", one_line(text)));
}

/// Prints a result as JSON, or else as `text` words it.
pub(crate) fn result<T: Serialize>(
    as_json: bool,
    value: &T,
    text: impl FnOnce(&T) -> String,
) -> Result<()> {
    let shown = if as_json {
        serde_json::to_string_pretty(value)? + "\n"
    } else {
        text(value)
    };
    Ok(print(&shown)?)
}

pub(crate) fn table<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    terminal::table::table(
        head,
        rows.into_iter().map(|row| row.map(|it| one_line(&it))),
    )
}

/// The name that a variant has in JSON.
pub(crate) fn word(variant: &impl Serialize) -> String {
    serde_json::json!(variant)
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

pub(crate) fn or_dash(text: Option<&String>) -> String {
    text.map_or("-", |it| it).to_owned()
}
