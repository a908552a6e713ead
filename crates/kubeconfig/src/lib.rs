//! Adds and removes one cluster in the user's kubeconfig. Like kubectl, it keeps all other entries but no comments.
//!
//! A file is written in place, and only from what was read while kubectl's lock was held. A file that needs no change is neither
//! locked nor written, so `KUBECONFIG` may list files that the user can only read.

#![forbid(unsafe_code)]

pub mod files;
#[cfg(test)]
mod tests;
mod tree;

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde_json::Value;

use self::tree::{YamlMapping, YamlNode};

const LISTS: [&str; 3] = ["clusters", "users", "contexts"];
const CA_KEY: &str = "certificate-authority-data";
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A context with its cluster and its user.
#[derive(Clone)]
pub struct Entry {
    /// The name of the context and of the cluster.
    pub name: String,
    /// The cluster's fields.
    pub cluster: Value,
    /// The user's name.
    pub user_name: String,
    /// The user's fields.
    pub user: Value,
    /// With `None`, an existing context keeps its namespace.
    pub namespace: Option<String>,
}

/// Checks that [`add_to`] can read the first file, and that it is a kubeconfig.
///
/// # Errors
/// It is unreadable, or is some other file.
pub fn check(paths: &[PathBuf]) -> Result<()> {
    let Some(file) = paths.iter().find(|path| path.is_file()) else {
        return Ok(());
    };
    let config = load(file)?;
    ensure!(
        config == YamlMapping::default() || config.text("kind") == Some("Config"),
        "{} is not a kubeconfig, because it lacks `kind: Config`: name another file",
        file.display()
    );
    Ok(())
}

/// Adds the entry to the files, of which there must be at least one, and makes it the current context.
/// Only its owner can read a file that gets a token.
///
/// # Errors
/// A file is invalid or locked, or cannot be written.
pub fn add_to(paths: &[PathBuf], entry: &Entry) -> Result<()> {
    let mut existing = Vec::from_iter(paths.iter().filter(|path| path.is_file()));
    if existing.is_empty() {
        let new = paths.iter().find(|path| !path.exists()).with_context(|| {
            format!("{} is not a regular file, so it cannot keep the context: set KUBECONFIG to another file", paths[0].display())
        })?;
        files::create_parent(new)?;
        existing.push(new);
    }
    // kubectl takes each name, and the current context, from the first file that has it.
    let has_entry = |config: YamlMapping| {
        LISTS
            .iter()
            .flat_map(|list| items(&config, list))
            .any(|item| has_name(item, &entry.name))
    };
    let first = existing[0];
    let own = existing
        .into_iter()
        .find(|file| load(file).is_ok_and(has_entry))
        .unwrap_or(first);
    #[cfg(unix)]
    if entry.user.get("token").is_some() && own.exists() {
        files::restrict_to_owner(own)?;
    }
    if own != first {
        edit(own, |config| insert(config, entry))?;
    }
    edit(first, |config| {
        if own == first {
            insert(config, entry);
        }
        config.set("current-context", YamlNode::string(&entry.name));
    })
}

/// Removes the context, the cluster and the user of this name.
///
/// # Errors
/// A file cannot be changed. That does not keep the entry in the others.
pub fn remove_from(paths: &[PathBuf], name: &str) -> Result<()> {
    let existing = paths.iter().filter(|path| path.is_file());
    let errors = existing.filter_map(|file| edit(file, |config| delete(config, name)).err());
    let errors = Vec::from_iter(errors.map(|error| format!("{error:#}")));
    ensure!(errors.is_empty(), errors.join("; "));
    Ok(())
}

/// The files that kubectl reads. The list is never empty.
///
/// # Errors
/// `KUBECONFIG` is unset, and the home directory is unknown.
pub fn paths() -> Result<Vec<PathBuf>> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let mut paths = Vec::from_iter(std::env::split_paths(&listed).filter(|it| it != Path::new("")));
    if paths.is_empty() {
        paths.push(files::home()?.join(".kube").join("config"));
    }
    Ok(paths)
}

fn edit(file: &Path, change: impl Fn(&mut YamlMapping)) -> Result<()> {
    let changed = || {
        let before = load(file)?;
        let mut config = before.clone();
        change(&mut config);
        anyhow::Ok((config != before).then_some(config))
    };
    // Without the lock, an error may only mean that another program is writing the file.
    let preview = changed();
    if matches!(preview, Ok(None)) {
        return Ok(());
    }
    let _lock = Lock::take(file).map_err(|error| preview.err().unwrap_or(error))?;
    let Some(config) = changed()? else {
        return Ok(());
    };
    let text = config.to_yaml().with_context(|| {
        format!(
            "{} uses YAML that cannot be written back unchanged: set KUBECONFIG to another file",
            file.display()
        )
    })?;
    files::overwrite(file, &text)
}

fn load(file: &Path) -> Result<YamlMapping> {
    let bytes = files::read(file)?.unwrap_or_default();
    parse(&config::document::decode(&bytes, file)?).map_err(|cause| {
        anyhow!("{} is not a valid kubeconfig ({cause:#}): repair it, or set KUBECONFIG to another file", file.display())
    })
}

fn parse(text: &str) -> Result<YamlMapping> {
    let config = YamlMapping::parse(text)?;
    for list in LISTS {
        let is_list = |node: &YamlNode| matches!(node, YamlNode::Sequence(_)) || node.is_null();
        ensure!(config.get(list).is_none_or(is_list), "{list} is not a list");
    }
    Ok(config)
}

fn insert(config: &mut YamlMapping, entry: &Entry) {
    let name = &entry.name;
    for (key, value) in [("apiVersion", "v1"), ("kind", "Config")] {
        if config.get(key).is_none() {
            config.set(key, YamlNode::string(value));
        }
    }
    edit_item(config, "clusters", name, |item| {
        // Other keys, such as `proxy-url`, are the user's. kubectl refuses a CA beside another.
        let cluster = item.get("cluster").and_then(YamlNode::as_mapping);
        let mut cluster = cluster.cloned().unwrap_or_default();
        // The new credential is not sent to an unverified server.
        cluster.remove("insecure-skip-tls-verify");
        if entry.cluster.get(CA_KEY).is_some() {
            cluster.remove("certificate-authority");
        } else {
            cluster.remove(CA_KEY);
        }
        for (key, value) in entry.cluster.as_object().into_iter().flatten() {
            cluster.set(key, YamlNode::from(value));
        }
        item.set("cluster", YamlNode::Mapping(cluster));
    });
    edit_item(config, "users", &entry.user_name, |item| {
        item.set("user", YamlNode::from(&entry.user))
    });
    edit_item(config, "contexts", name, |item| {
        let context = item.get("context").and_then(YamlNode::as_mapping);
        let mut context = context.cloned().unwrap_or_default();
        context.set("cluster", YamlNode::string(name));
        context.set("user", YamlNode::string(&entry.user_name));
        if let Some(namespace) = &entry.namespace {
            context.set("namespace", YamlNode::string(namespace));
        }
        item.set("context", YamlNode::Mapping(context));
    });
}

/// Changes the item with this name, which is added if the list lacks it.
fn edit_item(
    config: &mut YamlMapping,
    list: &str,
    name: &str,
    change: impl FnOnce(&mut YamlMapping),
) {
    let mut all = items(config, list).to_vec();
    let index = all.iter().position(|item| has_name(item, name));
    let mut item = index
        .and_then(|index| all[index].as_mapping())
        .cloned()
        .unwrap_or_default();
    item.set("name", YamlNode::string(name));
    change(&mut item);
    match index {
        Some(index) => all[index] = YamlNode::Mapping(item),
        None => all.push(YamlNode::Mapping(item)),
    }
    config.set(list, YamlNode::Sequence(all));
}

fn delete(config: &mut YamlMapping, name: &str) {
    for list in LISTS {
        if let Some(YamlNode::Sequence(all)) = config.get(list) {
            let others = all.iter().filter(|item| !has_name(item, name));
            config.set(list, YamlNode::Sequence(others.cloned().collect()));
        }
    }
    // No other cluster silently becomes the target of the next command.
    if config.text("current-context") == Some(name) {
        config.set("current-context", YamlNode::string(""));
    }
}

fn items<'a>(config: &'a YamlMapping, list: &str) -> &'a [YamlNode] {
    match config.get(list) {
        Some(YamlNode::Sequence(items)) => items,
        _ => &[],
    }
}

fn has_name(item: &YamlNode, name: &str) -> bool {
    item.as_mapping().and_then(|item| item.text("name")) == Some(name)
}

/// kubectl's lock: the existence of `FILE.lock`.
struct Lock(PathBuf);

impl Lock {
    fn take(file: &Path) -> Result<Self> {
        let (path, began) = (file.with_added_extension("lock"), Instant::now());
        loop {
            match File::create_new(&path) {
                Ok(_) => return Ok(Self(path)),
                Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                    return Err(error).with_context(|| format!("cannot create {}", path.display()));
                }
                Err(_) if began.elapsed() > LOCK_TIMEOUT => bail!(
                    "{} exists: delete it if no kubectl is running",
                    path.display()
                ),
                Err(_) => std::thread::sleep(Duration::from_millis(50)),
            }
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
