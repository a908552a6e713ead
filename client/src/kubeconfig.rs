//! Adds and removes one cluster in the user's kubeconfig. Like kubectl, it keeps all other entries but no comments.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use config::yaml;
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
    let paths = paths()?;
    let mut existing = Vec::from_iter(paths.iter().filter(|it| it.exists()));
    if existing.is_empty() {
        files::create_parent(&paths[0])?;
        existing.push(&paths[0]);
    }
    // kubectl takes each name, and the current context, from the first file that has it.
    let has_context = |file: &Path| {
        load(file).is_ok_and(|mut it| {
            items(&mut it, "contexts")
                .iter()
                .any(|it| it["name"] == entry.name)
        })
    };
    let own = existing
        .iter()
        .find(|it| has_context(it))
        .unwrap_or(&existing[0]);
    edit(own, |config| insert(config, entry))?;
    edit(existing[0], |config| {
        config.insert("current-context".to_owned(), entry.name.as_str().into());
    })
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
    let before = load(file)?;
    let mut config = before.clone();
    change(&mut config);
    if config == before {
        return Ok(());
    }
    files::replace(file, &yaml::document(&config.into()))
}

/// Reads YAML 1.1, as kubectl does: `yes` is true, and `010` is 8.
fn load(file: &Path) -> Result<Map<String, Value>> {
    let bytes = files::read(file)?.unwrap_or_default();
    // A snippet could show a token.
    let options = serde_saphyr::options! { legacy_octal_numbers: true, with_snippet: false };
    let cause = match serde_saphyr::from_reader_with_options::<_, Option<Map<String, Value>>>(
        &bytes[..],
        options,
    ) {
        Ok(config) => {
            let config = config.unwrap_or_default();
            let is_list = |name: &&str| {
                config
                    .get(*name)
                    .is_none_or(|it| it.is_array() || it.is_null())
            };
            match LISTS.iter().find(|it| !is_list(it)) {
                Some(name) => format!("{name} is not a list"),
                None => return Ok(config),
            }
        }
        Err(error) => error.to_string(),
    };
    bail!(
        "{} is not a valid kubeconfig ({cause}): repair it, or set KUBECONFIG to another file",
        file.display()
    )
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
}

fn items<'a>(config: &'a mut Map<String, Value>, list: &str) -> &'a mut Vec<Value> {
    let list = config.entry(list).or_insert(Value::Null);
    if list.is_null() {
        *list = json!([]);
    }
    list.as_array_mut().expect("`load` accepts nothing else")
}

fn item<'a>(config: &'a mut Map<String, Value>, list: &str, name: &str) -> &'a mut Value {
    let list = items(config, list);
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
  cluster: {server: 'https://a.example', insecure-skip-tls-verify: yes, extensions: [{name: x, extension: {mode: 0755, text: 'on'}}]}
users: null
contexts:
- {name: '123', context: {cluster: '123', user: 'no'}}
- {name: shop, context: {cluster: old, namespace: web}}
";

    fn file_with(bytes: impl AsRef<[u8]>) -> tempfile::TempPath {
        let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        fs::write(&file, bytes).unwrap();
        file
    }

    #[test]
    fn an_empty_file_and_a_large_one_are_read() {
        for text in ["", "# Nothing yet.\n", "---\n"] {
            assert!(load(&file_with(text)).unwrap().is_empty(), "{text}");
        }
        let user = format!(
            "- {{name: a, user: {{client-key-data: {}}}}}\n",
            "A".repeat(4000)
        );
        let large = load(&file_with(format!("users:\n{}", user.repeat(1000)))).unwrap();
        assert_eq!(large["users"].as_array().unwrap().len(), 1000);
    }

    fn entry() -> Entry {
        Entry {
            name: "shop".to_owned(),
            cluster: json!({"server": "https://b.example"}),
            user: json!({"exec": {"args": ["--", "a: \"b\""]}}),
        }
    }

    #[test]
    fn other_entries_survive_however_the_file_was_saved() {
        let original = load(&file_with(OTHERS)).unwrap();
        let cluster = &original["clusters"][0]["cluster"];
        assert_eq!(cluster["insecure-skip-tls-verify"], true);
        assert_eq!(
            cluster["extensions"][0]["extension"],
            json!({"mode": 493, "text": "on"})
        );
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
            let file = file_with(bytes);
            let read = || Value::from(load(&file).unwrap());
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
            edit(&file, |it| delete(it, "shop")).unwrap();
            let mut expected = json!(original);
            expected["users"] = json!([]);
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
            let file = file_with(text);
            assert!(edit(&file, |it| insert(it, &entry())).is_err(), "{text}");
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
    }
}
