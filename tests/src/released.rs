//! The releases in `tests/released`, and the data that they stored.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::tool::Tool;

/// The path of a release's file. Most programs write to what they open, so give them a [`copy`].
#[must_use]
pub fn file(commit: &str, name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("released");
    directory.join(commit).join(name)
}

/// Copies a release's file or directory into `directory`, for its owner alone. A `.tar.gz` file is unpacked there instead.
///
/// # Errors
/// If the release has no such file.
pub fn copy(commit: &str, name: &str, directory: &Path) -> Result<()> {
    let source = file(commit, name);
    let tool = if name.ends_with(".tar.gz") {
        Tool::new("tar").args(["-xzf"]).args([source])
    } else {
        Tool::new("cp").args(["-r", "-t", "."]).args([source])
    };
    tool.folder(directory).succeed()?;
    Tool::new("chmod")
        .args(["-R", "go="])
        .args([directory])
        .succeed()?;
    Ok(())
}

/// Parses a release's JSON file.
///
/// # Errors
/// If it is missing or is not JSON.
pub fn json(commit: &str, name: &str) -> Result<Value> {
    let bytes = fs::read(file(commit, name))
        .with_context(|| format!("the release {commit} has no file {name}"))?;
    Ok(serde_json::from_slice(&bytes)?)
}

/// The records of an `etcd.json` whose keys start with `prefix`, by the rest of their keys.
///
/// # Errors
/// If the file is missing or is not a map of strings.
pub fn etcd_records(commit: &str, name: &str, prefix: &str) -> Result<BTreeMap<String, String>> {
    let records: BTreeMap<String, String> = serde_json::from_value(json(commit, name)?)?;
    Ok(records
        .into_iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(prefix)?.to_owned(), value)))
        .collect())
}

/// Reads stored JSON as today's type. A renamed field that has a default would be read without an error, so this also writes the
/// value again and compares the two.
///
/// # Panics
/// If the type rejects the data, or loses or changes any part of it.
#[track_caller]
pub fn read_whole<T: DeserializeOwned + Serialize>(place: &str, stored: &Value) -> T {
    let value: T = serde_json::from_str(&stored.to_string())
        .unwrap_or_else(|error| panic!("{place} cannot be read: {error}"));
    assert_kept(
        place,
        stored,
        &serde_json::to_value(&value).expect("it was read from JSON"),
    );
    value
}

/// Checks that `current` has every value of `stored`. Its objects may have further fields.
///
/// # Panics
/// If a value is missing or differs.
#[track_caller]
pub fn assert_kept(place: &str, stored: &Value, current: &Value) {
    match (stored, current) {
        (Value::Object(fields), Value::Object(_)) => {
            for (name, value) in fields {
                assert_kept(&format!("{place}.{name}"), value, &current[name]);
            }
        }
        (Value::Array(items), Value::Array(current)) if items.len() == current.len() => {
            for (index, item) in items.iter().enumerate() {
                assert_kept(&format!("{place}[{index}]"), item, &current[index]);
            }
        }
        _ => assert!(
            stored == current,
            "{place} was stored as {stored}, and is read as {current}"
        ),
    }
}
