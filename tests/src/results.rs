//! What tests have measured, for `./x results` to make a page of.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

/// Names the folder that results are written to; without it nothing is written.
pub const FOLDER: &str = "GATEHOUSE_RESULTS";

/// Writes `NAME.json` and, as a part of a Markdown page, `NAME.md` if somebody asked for results.
///
/// # Errors
/// If the folder cannot be written to.
pub fn write(name: &str, json: &Value, markdown: &str) -> Result<()> {
    write_file(&format!("{name}.json"), &format!("{json:#}\n"))?;
    write_file(&format!("{name}.md"), markdown)
}

/// Writes another file there, such as a drawing.
///
/// # Errors
/// As [`write()`].
pub fn write_file(name: &str, content: &str) -> Result<()> {
    let Some(folder) = std::env::var_os(FOLDER) else {
        return Ok(());
    };
    let folder = Path::new(&folder);
    fs::create_dir_all(folder).with_context(|| format!("make {}", folder.display()))?;
    let file = folder.join(name);
    fs::write(&file, content).with_context(|| format!("write {}", file.display()))
}

/// A table that tests add rows to. Each test is a process of its own, so the rows are kept in the table's JSON file.
#[derive(Debug)]
pub struct Rows {
    name: &'static str,
    head: &'static [&'static str],
}

impl Rows {
    /// A table with a title for each column. A row is an object with these titles as keys.
    #[must_use]
    pub const fn new(name: &'static str, head: &'static [&'static str]) -> Self {
        Self { name, head }
    }

    /// Adds a row and writes the table, if somebody asked for results.
    ///
    /// # Errors
    /// If the directory of results cannot be read or written.
    pub fn add(&self, row: Value) -> Result<()> {
        match std::env::var_os(FOLDER) {
            Some(directory) => self.add_in(Path::new(&directory), row),
            None => Ok(()),
        }
    }

    fn add_in(&self, directory: &Path, row: Value) -> Result<()> {
        let path = |extension: &str| directory.join(format!("{}.{extension}", self.name));
        fs::create_dir_all(directory)?;
        let lock = File::open(directory)?;
        lock.lock()?;
        let mut rows: Vec<Value> = match fs::read(path("json")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            earlier => serde_json::from_slice(&earlier?)?,
        };
        rows.push(row);
        // Tests end in any order.
        rows.sort_by_key(|row| row[self.head[0]].to_string());
        fs::write(path("md"), self.markdown(&rows))?;
        Ok(fs::write(
            path("json"),
            format!("{:#}\n", Value::Array(rows)),
        )?)
    }

    fn markdown(&self, rows: &[Value]) -> String {
        let line = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));
        let mut text = line(self.head.iter().map(|it| (*it).to_owned()).collect());
        text.push_str(&line(vec!["---".to_owned(); self.head.len()]));
        for row in rows {
            let cell = |title: &&str| match &row[*title] {
                Value::String(text) => text.clone(),
                Value::Null => "–".to_owned(),
                value => value.to_string(),
            };
            text.push_str(&line(self.head.iter().map(cell).collect()));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_row_is_added_to_those_of_other_processes() {
        let directory = tempfile::tempdir().unwrap();
        for row in [json!({"what": "b", "count": 2}), json!({"what": "a"})] {
            let table = Rows::new("table", &["what", "count"]);
            table.add_in(directory.path(), row).unwrap();
        }
        let text = fs::read_to_string(directory.path().join("table.md")).unwrap();
        assert_eq!(
            text,
            "| what | count |\n| --- | --- |\n| a | – |\n| b | 2 |\n"
        );
    }
}
