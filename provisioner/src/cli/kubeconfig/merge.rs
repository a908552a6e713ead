//! `--merge`: adding a cluster to the kubeconfig that kubectl already uses.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::{env, fs};

use anyhow::{Context as _, Result, bail};
use config::document;
use daemon::files::Replacement;
use serde_json::{Value, json};

use crate::model::input::read_as;
use crate::model::render::yaml;

/// The lists of a kubeconfig whose entries have names.
const LISTS: [&str; 3] = ["clusters", "users", "contexts"];

/// Reads the kubeconfig, which may be absent, and begins its replacement.
pub(super) fn open(file: Option<PathBuf>) -> Result<(Replacement, Value)> {
    let listed =
        || env::split_paths(&env::var_os("KUBECONFIG")?).find(|it| !it.as_os_str().is_empty());
    let default = || Some(env::home_dir()?.join(".kube/config"));
    let file = file
        .or_else(listed)
        .or_else(default)
        .context("there is no home directory: name the kubeconfig with --output")?;
    let name = file.display().to_string();
    // A symlink stays one.
    let (file, text) = match file.canonicalize() {
        Ok(file) => (file.clone(), read_as(&file, |text, _| Ok(text.to_owned()))?),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            fs::create_dir_all(file.parent().unwrap_or(&file)).context(name.clone())?;
            (file, String::new())
        }
        Err(error) => return Err(error).context(name),
    };
    let existing = parse(&text).with_context(|| format!("cannot merge into {name}"))?;
    Ok((Replacement::begin_owners(&file).context(name)?, existing))
}

/// Errors quote nothing of it: it holds credentials.
fn parse(text: &str) -> Result<Value> {
    if text.trim().is_empty() {
        return Ok(json!({"apiVersion": "v1", "kind": "Config"}));
    }
    let document = document::parse(text);
    if let Some(fault) = document.faults.first() {
        bail!("line {} is not valid YAML", fault.position.line);
    }
    let config = document.root.map(|it| it.to_json()).unwrap_or_default();
    if config["kind"] != "Config"
        || LISTS
            .iter()
            .any(|it| !config[it].is_array() && !config[it].is_null())
    {
        bail!("it is not a kubeconfig");
    }
    Ok(config)
}

/// `existing` with the entries of the kubeconfig `new`, which replace those of the same name.
pub(super) fn into(mut existing: Value, new: &str) -> String {
    let new = parse(new).expect("we have just written it");
    for list in LISTS {
        let mut entries = existing[list].as_array().cloned().unwrap_or_default();
        let entry = &new[list][0];
        entries.retain(|it| it["name"] != entry["name"]);
        entries.push(entry.clone());
        existing[list] = entries.into();
    }
    existing["current-context"] = new["current-context"].clone();
    yaml::document(&existing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_entries_stay_and_one_of_the_same_name_is_replaced() {
        let existing = "kind: Config\npreferences: {colors: true}\ncontexts: null\nclusters: [{name: a, cluster: {server: old}}]\n\
                        users: [{name: other, user: {exec: {args: ['007', 'no']}}}]\ncurrent-context: other\n";
        let new = "kind: Config\nclusters: [{name: a, cluster: {server: new}}]\nusers: [{name: u}]\ncontexts: [{name: a}]\ncurrent-context: a\n";
        let merged = parse(&into(parse(existing).unwrap(), new)).unwrap();
        let expected = json!({
            "kind": "Config",
            "preferences": {"colors": true},
            "clusters": [{"name": "a", "cluster": {"server": "new"}}],
            "users": [{"name": "other", "user": {"exec": {"args": ["007", "no"]}}}, {"name": "u"}],
            "contexts": [{"name": "a"}],
            "current-context": "a",
        });
        assert_eq!(merged, expected);
    }

    #[test]
    fn a_file_that_is_no_kubeconfig_is_refused() {
        for text in ["name: acme", "[", "kind: Config\nusers: 1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
