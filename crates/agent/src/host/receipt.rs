//! What the provisioner has made on a host, noted before it is made. A reset undoes it, and nothing else.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::tree::{Nature, Tree};
use crate::component::Trace;
use crate::facts::Route;
use crate::layout;

/// One thing that was made, or is just being made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Made {
    /// A folder, removed once nothing is in it.
    Folder(String),
    /// A file or link.
    File {
        path: String,
        /// Somebody's own file was there. It has another name meanwhile, and comes back.
        saved: bool,
    },
    /// A unit was enabled and started.
    Unit(String),
    /// What a component leaves behind.
    Trace {
        trace: Trace,
        /// The folder itself was there, empty: it stays.
        stays: bool,
        #[serde(default)]
        found: Found,
    },
    /// What iptables had before a component could add to it.
    Rules(Before),
}

/// What was there when a trace was noted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Found {
    /// The real path of the empty directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<PathBuf>,
    /// The host's own routes into the network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) routes: Vec<Route>,
}

/// What iptables had: a reset keeps that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Before {
    /// Tables and chains of nf_tables that iptables makes by itself: `ip nat`, `ip nat POSTROUTING`.
    pub(crate) hooks: Vec<String>,
    /// Rules that name a network of the cluster, by program and table.
    pub(crate) rules: Vec<String>,
    /// Chains, by program and table. Another runtime's are named like the cluster's.
    #[serde(default)]
    pub(crate) chains: Vec<String>,
}

/// Everything that was made, in its order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) made: Vec<Made>,
    /// The item that each link into the store led to before its current one.
    #[serde(default)]
    pub(crate) previous: BTreeMap<String, String>,
}

/// Where it lies.
pub(crate) fn path() -> String {
    format!("{}/receipt.json", layout::STATE)
}

impl Receipt {
    /// What the host has; empty where there is none.
    ///
    /// # Errors
    /// If it cannot be read. Nothing may be changed then: what is the provisioner's own is not known.
    pub(crate) fn read(tree: &Tree) -> Result<Self> {
        let path = path();
        let text = match fs::read(tree.at(&path)?) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(error).context(format!("read {path}")),
        };
        serde_json::from_slice(&text).with_context(|| format!("{path} is corrupt"))
    }

    /// Puts it onto the disk.
    pub(crate) fn store(&self, tree: &Tree) -> Result<()> {
        let private = Nature {
            mode: 0o600,
            owner: None,
        };
        tree.write(&path(), &serde_json::to_vec(self)?, private)
    }

    /// Notes something, unless that has been done. Folders that are missing above a path come before it.
    pub(crate) fn note(&mut self, made: Made) {
        if !self.made.contains(&made) {
            self.made.push(made);
        }
    }

    /// Notes the folders that have to be made above this path.
    pub(crate) fn note_above(&mut self, tree: &Tree, path: &str) -> Result<()> {
        for folder in tree.missing_above(path)? {
            self.note(Made::Folder(folder));
        }
        Ok(())
    }

    /// Whether this file was made by the provisioner; if so, whether somebody's own was there.
    pub(crate) fn file(&self, wanted: &str) -> Option<bool> {
        self.made.iter().find_map(|it| match it {
            Made::File { path, saved } if path == wanted => Some(*saved),
            _ => None,
        })
    }

    /// All files and links, in their order.
    pub(crate) fn files(&self) -> impl Iterator<Item = &str> {
        self.made.iter().filter_map(|it| match it {
            Made::File { path, .. } => Some(path.as_str()),
            _ => None,
        })
    }

    /// Whether a reset removes this folder with everything in it.
    pub(crate) fn trace(&self, wanted: &Trace) -> Option<bool> {
        self.made.iter().find_map(|it| match it {
            Made::Trace { trace, stays, .. } if trace == wanted => Some(*stays),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn receipts_of_released_versions_are_read_whole() {
        for host in [
            "370a32f/hosts/m1",
            "370a32f/hosts/w1",
            "9c1b885/hosts/m1",
            "9c1b885/hosts/edge-1",
            "23652c31/hosts/edge-1",
            "23652c31/hosts/edge-2",
        ] {
            let file = format!(
                "{}/../../tests/released/{host}/receipt.json",
                env!("CARGO_MANIFEST_DIR")
            );
            let mut stored: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
            let receipt = Receipt::deserialize(&stored).unwrap();
            assert_eq!(
                receipt.file("/etc/nodeguard/nodeguard.yaml"),
                Some(false),
                "{host}"
            );
            // The first release did not write `found`, `chains` and `previous`.
            let add = |object: Option<&mut Value>, name: &str, default: Value| {
                if let Some(Value::Object(fields)) = object {
                    fields.entry(name).or_insert(default);
                }
            };
            for made in stored["made"].as_array_mut().unwrap() {
                add(made.get_mut("trace"), "found", json!({}));
                add(made.get_mut("rules"), "chains", json!([]));
            }
            add(Some(&mut stored), "previous", json!({}));
            assert_eq!(json!(receipt), stored, "{host}");
        }
    }
}
