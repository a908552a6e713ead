//! Where results go: a page for people, which is committed, and the raw numbers behind it, which are not.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Serialize;

use super::machine::Machine;
use super::publication;

/// Writes one part of a page from a run's record.
pub type Section<R> = fn(&mut String, &R) -> fmt::Result;

/// Appends the sections to a heading, which may be empty.
pub fn render<R>(mut text: String, record: &R, sections: &[Section<R>]) -> String {
    for section in sections {
        section(&mut text, record).expect("writing to a String does not fail");
    }
    text
}

/// A page's title, with a warning if the run is unfit for publication.
pub fn heading(title: &str, rounds: u32, machine: &Machine) -> String {
    let remark = publication::remark(rounds, machine).map(|remark| remark + "\n");
    format!("# {title}\n\n{}", remark.unwrap_or_default())
}

/// Writes NAME.md to docs/results and NAME.json to target/results, or both to the folder `out`. Says where.
pub fn write(
    name: &str,
    out: Option<&Path>,
    page: &str,
    record: &impl Serialize,
) -> Result<String> {
    let target = std::env::var_os("CARGO_TARGET_DIR");
    let target = target.map_or_else(|| PathBuf::from("target"), PathBuf::from);
    let pages = out.unwrap_or(Path::new("docs/results"));
    let raw = out.map_or_else(|| target.join("results"), Path::to_path_buf);
    let json = serde_json::to_string_pretty(record).context("raw results")? + "\n";
    let files = [
        (pages.join(name).with_extension("md"), page),
        (raw.join(name).with_extension("json"), &json),
    ];
    for (file, text) in &files {
        let folder = file.parent().unwrap_or(Path::new("."));
        let written = fs::create_dir_all(folder).and_then(|()| fs::write(file, text));
        written.with_context(|| file.display().to_string())?;
    }
    let [page, raw] = files.map(|(file, _)| file.display().to_string());
    Ok(format!("Written to {page}, and the raw numbers to {raw}\n"))
}
