//! Today's commands, schemas, APIs and metrics, compared with the last release's snapshot in `tests/released/COMMIT/interface`.
//!
//! `RECORD_RELEASE=COMMIT ./x test docs compatibility::` writes the snapshot of the last release from the current build.

mod commands;
mod metrics;
mod openapi;
mod schemas;

use std::fs;

use harness::released;
use serde_json::Value;

use crate::manual::{read, root};

/// The commit and the version of each release, oldest first.
fn releases() -> Vec<(&'static str, &'static str)> {
    let lines = include_str!("../../released/releases.txt").lines();
    lines
        .skip_while(|line| line.starts_with('#'))
        .map(|line| line.split_once(' ').expect("a line is COMMIT VERSION"))
        .collect()
}

/// Fails if `breaks` finds anything in the last release's snapshot `name`. `record` is called only to write a new snapshot.
fn assert_compatible(
    name: &str,
    record: impl FnOnce() -> Value,
    breaks: impl Fn(&Value) -> Vec<String>,
) {
    let name = format!("interface/{name}.json");
    let (commit, _) = releases().pop().unwrap();
    if let Ok(recorded) = std::env::var("RECORD_RELEASE") {
        assert_eq!(
            recorded, commit,
            "RECORD_RELEASE must name the last line of tests/released/releases.txt"
        );
        let file = released::file(commit, &name);
        // A snapshot is never replaced, because that would hide a break.
        if !file.exists() {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("{:#}\n", record())).unwrap();
        }
    }
    let snapshot =
        released::json(commit, &name).expect("tests/released/README.md says how to record it");
    let found = breaks(&snapshot);
    assert!(
        found.is_empty(),
        "these changes break users of the release {commit}; keep the old form working:\n{}",
        found.join("\n")
    );
}

/// The fields of a JSON object, or none if the value is absent.
fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The items of a JSON array, or none if the value is absent.
fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Removes the texts for readers, which are half of a document. A field that has such a name is an object, and stays.
fn without_prose(value: &Value) -> Value {
    match value {
        Value::Object(_) => fields(value)
            .filter(|(name, value)| {
                !(value.is_string() && ["description", "summary", "title"].contains(&name.as_str()))
            })
            .map(|(name, value)| (name, without_prose(value)))
            .collect(),
        Value::Array(items) => items.iter().map(without_prose).collect(),
        _ => value.clone(),
    }
}

#[test]
fn the_version_is_above_that_of_the_last_release() {
    let numbers = |version: &str| {
        Vec::from_iter(
            version
                .split('.')
                .map(|number| number.parse::<u32>().unwrap()),
        )
    };
    let (commit, version) = releases().pop().unwrap();
    assert!(
        numbers(env!("CARGO_PKG_VERSION")) > numbers(version),
        "the release {commit} has the version {version}: raise `version` in Cargo.toml"
    );
}

#[test]
fn every_release_has_a_directory_and_is_in_the_changelog() {
    let page = read("CHANGELOG.md");
    for (commit, version) in releases() {
        assert!(released::file(commit, "").is_dir(), "{commit}");
        assert!(
            page.contains(&format!("\n## {version}")) && page.contains(&format!("`{commit}`")),
            "CHANGELOG.md does not list {commit}"
        );
    }
}

/// The tests of `config` keep these files equal to the types that read the configuration.
#[test]
fn released_configuration_files_are_still_valid() {
    let files = fs::read_dir(root().join("config/schemas")).unwrap();
    let mut names =
        Vec::from_iter(files.map(|file| file.unwrap().file_name().into_string().unwrap()));
    names.sort();
    let schema =
        |name| serde_json::from_str::<Value>(&read(&format!("config/schemas/{name}"))).unwrap();
    let current: Value = names.iter().map(|name| (name, schema(name))).collect();
    assert_compatible(
        "schemas",
        || without_prose(&current),
        |released| {
            fields(released)
                .flat_map(|(name, old)| {
                    schemas::breaks(name, old, &current[name], schemas::Direction::Input)
                })
                .collect()
        },
    );
}

#[test]
fn released_api_clients_still_work() {
    for (name, document) in [
        (
            "registry-api",
            serde_json::to_value(registry::api::document()),
        ),
        (
            "tenant-api",
            serde_json::to_value(broker::tenant_api_document()),
        ),
    ] {
        let current = without_prose(&document.unwrap());
        assert_compatible(
            name,
            || current.clone(),
            |released| openapi::breaks(released, &current),
        );
    }
}
