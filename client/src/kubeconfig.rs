//! Adds and removes one cluster in the user's kubeconfig. Like kubectl, it keeps all other entries but no comments.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use config::{document, yaml};
use serde_json::{Map, Value, json};

use crate::files;

const LISTS: [&str; 3] = ["clusters", "users", "contexts"];
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The fields of a cluster and a user. They and their context all have one name.
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) cluster: Value,
    pub(crate) user: Value,
}

/// Adds the entry, and makes it the current context.
pub(crate) fn add(entry: &Entry) -> Result<()> {
    // What the first file says wins.
    let paths = paths()?;
    let file = paths.iter().find(|it| it.exists()).unwrap_or(&paths[0]);
    files::create_parent(file)?;
    edit(file, |config| insert(config, entry))
}

pub(crate) fn remove(name: &str) -> Result<()> {
    let paths = paths()?;
    let mut existing = paths.iter().filter(|it| it.exists());
    existing.try_for_each(|file| edit(file, |config| delete(config, name)))
}

/// Never empty.
fn paths() -> Result<Vec<PathBuf>> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let mut paths = Vec::from_iter(std::env::split_paths(&listed).filter(|it| it != Path::new("")));
    if paths.is_empty() {
        paths.push(files::home()?.join(".kube").join("config"));
    }
    Ok(paths)
}

fn edit(file: &Path, change: impl FnOnce(&mut Map<String, Value>)) -> Result<()> {
    let _lock = Lock::take(file)?;
    let before = parse(&files::read(file)?.unwrap_or_default(), file)?;
    let mut config = before.clone();
    change(&mut config);
    if config == before {
        return Ok(());
    }
    files::replace(file, &yaml::document(&config.into()))
}

fn parse(bytes: &[u8], file: &Path) -> Result<Map<String, Value>> {
    let text = document::text_of(bytes, file)?;
    let is_blank = |line: &str| line.is_empty() || line == "---" || line.starts_with('#');
    if text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim)
        .all(is_blank)
    {
        return Ok(Map::new());
    }
    let parsed = document::parse(&text);
    let has_lists = |config: &Map<_, Value>| {
        LISTS
            .iter()
            .filter_map(|it| config.get(*it))
            .all(|it| it.is_array() || it.is_null())
    };
    match parsed.root.map(|it| it.to_json()).unwrap_or_default() {
        Value::Object(config) if parsed.faults.is_empty() && has_lists(&config) => Ok(config),
        _ => bail!(
            "{} is not a valid kubeconfig: repair it, or set KUBECONFIG to another file",
            file.display()
        ),
    }
}

fn insert(
    config: &mut Map<String, Value>,
    Entry {
        name,
        cluster,
        user,
    }: &Entry,
) {
    config.entry("apiVersion").or_insert("v1".into());
    config.entry("kind").or_insert("Config".into());
    item(config, "clusters", name)["cluster"] = cluster.clone();
    item(config, "users", name)["user"] = user.clone();
    let context = &mut item(config, "contexts", name)["context"];
    let namespace = context.get("namespace").cloned();
    *context = json!({"cluster": name, "user": name});
    if let Some(namespace) = namespace {
        context["namespace"] = namespace;
    }
    config.insert("current-context".to_owned(), name.as_str().into());
}

fn item<'a>(config: &'a mut Map<String, Value>, list: &str, name: &str) -> &'a mut Value {
    let list = config.entry(list).or_insert(Value::Null);
    if list.is_null() {
        *list = json!([]);
    }
    let list = list.as_array_mut().expect("`parse` accepts nothing else");
    let index = list
        .iter()
        .position(|it| it["name"] == name)
        .unwrap_or_else(|| {
            list.push(json!({"name": name}));
            list.len() - 1
        });
    &mut list[index]
}

fn delete(config: &mut Map<String, Value>, name: &str) {
    for list in LISTS {
        if let Some(Value::Array(items)) = config.get_mut(list) {
            items.retain(|it| it["name"] != name);
        }
    }
    // No other cluster silently becomes the target of the next command.
    if let Some(current) = config.get_mut("current-context").filter(|it| *it == name) {
        *current = "".into();
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    const OTHERS: &str = "apiVersion: v1
kind: Config
# A comment.
current-context: '123'
preferences: {}
clusters:
- name: '123'
  cluster: {server: 'https://a.example', insecure-skip-tls-verify: true, extensions: [{name: x, extension: {n: 1}}]}
users: null
contexts:
- {name: '123', context: {cluster: '123', user: 'no'}}
- {name: shop, context: {cluster: old, namespace: web}}
";

    fn entry() -> Entry {
        Entry {
            name: "shop".to_owned(),
            cluster: json!({"server": "https://b.example"}),
            user: json!({"exec": {"args": ["--", "a: \"b\""]}}),
        }
    }

    #[test]
    fn other_entries_survive_however_the_file_was_saved() {
        let original = parse(OTHERS.as_bytes(), Path::new("")).unwrap();
        let utf16 = format!("\u{feff}{OTHERS}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let windows = format!("\u{feff}{}", OTHERS.replace('\n', "\r\n")).into_bytes();
        for bytes in [
            OTHERS.into(),
            windows,
            utf16,
            json!(original).to_string().into_bytes(),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
            fs::write(&file, bytes).unwrap();
            let read = || Value::from(parse(&fs::read(&file).unwrap(), &file).unwrap());
            edit(&file, |it| insert(it, &entry())).unwrap();
            let added = read();
            assert_eq!(
                added["users"],
                json!([{"name": "shop", "user": entry().user}])
            );
            assert_eq!(
                added["contexts"][1]["context"],
                json!({"cluster": "shop", "user": "shop", "namespace": "web"})
            );
            assert_eq!(added["current-context"], "shop");
            edit(&file, |it| delete(it, "shop")).unwrap();
            let mut expected = json!(original);
            (expected["users"], expected["current-context"]) = (json!([]), json!(""));
            expected["contexts"].as_array_mut().unwrap().pop();
            assert_eq!(read(), expected);
        }
    }

    #[test]
    fn a_file_that_cannot_be_read_whole_is_not_touched() {
        for text in [
            "clusters: [",
            "- a",
            "users: {a: b}",
            "a: 1\na: 2",
            "a: 1\n---\nb: 2",
        ] {
            let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
            fs::write(&file, text).unwrap();
            assert!(edit(&file, |it| insert(it, &entry())).is_err(), "{text}");
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
    }
}
