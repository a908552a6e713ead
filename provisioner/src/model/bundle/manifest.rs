//! `bundle.json`: what a bundle holds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::licence;

/// Where the manifest stands in a bundle.
pub(crate) const MANIFEST: &str = "bundle.json";
/// The only format so far.
const FORMAT: u64 = 1;
/// Longest name of an item: with its folder on a host it must fit into a tar and into a path.
const LONGEST_NAME: usize = 200;

/// Something that is installed: a program, or an image of containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Item {
    /// Its name, which is also where it lies in the bundle: `etcd`, `cni/bridge`, `images/pause.tar`.
    pub name: String,
    /// What it is a part of: `etcd`.
    pub component: String,
    /// The version of that, without a `v`: `3.5.30`.
    pub version: String,
    /// Its licence, as an SPDX expression: `Apache-2.0`.
    pub licence: String,
    /// For an image the reference that stands in it: `registry.k8s.io/pause:3.2`. Absent: it is a program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// For a compiled program the machines that run it, as `uname -m` says it: `x86_64`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub architecture: Option<String>,
    /// Its size.
    pub bytes: u64,
    /// SHA-256 of its bytes, hexadecimal in lower case.
    pub sha256: String,
}

impl Item {
    /// Whether it is a program, and not an image.
    #[must_use]
    pub fn is_program(&self) -> bool {
        self.image.is_none()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest<Items> {
    format: u64,
    items: Items,
}

/// Read first, so that a later format is called by its name and not by its first unknown field.
#[derive(Deserialize)]
struct Format {
    format: u64,
}

/// The manifest of these items.
pub(super) fn write(items: &[Item]) -> serde_json::Result<String> {
    let format = FORMAT;
    Ok(serde_json::to_string_pretty(&Manifest { format, items })? + "\n")
}

/// The items of a manifest, by name. All that is wrong with them is told at once.
pub(super) fn read(bytes: &[u8]) -> Result<Vec<Item>, String> {
    let of_json = |error: serde_json::Error| format!("{MANIFEST}: {error}");
    let text = &config::document::decode(bytes, MANIFEST.as_ref()).map_err(|it| it.to_string())?;
    let Format { format } = serde_json::from_str(text).map_err(of_json)?;
    if format != FORMAT {
        return Err(format!(
            "{MANIFEST} has format {format}; this provisioner reads format {FORMAT}"
        ));
    }
    let Manifest { mut items, .. } =
        serde_json::from_str::<Manifest<Vec<Item>>>(text).map_err(of_json)?;
    items.sort_by(|one, other| one.name.cmp(&other.name));
    let faults = faults(&items);
    if faults.is_empty() {
        Ok(items)
    } else {
        Err(format!("{MANIFEST}: {}", faults.join("; ")))
    }
}

/// Everything that is wrong with items that are sorted by name.
pub(super) fn faults(items: &[Item]) -> Vec<String> {
    let mut faults = Vec::new();
    let mut versions = BTreeMap::new();
    for item in items {
        let name = &item.name;
        if let Err(reason) = check_name(name) {
            faults.push(format!("the name {name:?} {reason}"));
        }
        for (field, value) in [("component", &item.component), ("version", &item.version)] {
            if let Err(reason) = check_word(value) {
                faults.push(format!("{name:?}: the {field} {value:?} {reason}"));
            }
        }
        if !licence::is_expression(&item.licence) {
            faults.push(format!(
                "{name:?}: the licence {:?} is not an SPDX expression",
                item.licence
            ));
        }
        let digits = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if item.sha256.len() != 64 || !item.sha256.bytes().all(digits) {
            faults.push(format!(
                "{name:?}: sha256 is not 64 hexadecimal digits in lower case"
            ));
        }
        let version = versions.entry(&item.component).or_insert(&item.version);
        if *version != &item.version {
            faults.push(format!(
                "{} has two versions, {version} and {}; a bundle contains one version of each \
                 component",
                item.component, item.version
            ));
        }
    }
    for pair in items.windows(2) {
        if let [one, other] = pair
            && one.name == other.name
            // Of two versions, all is there twice.
            && (one.component != other.component || one.version == other.version)
        {
            faults.push(format!(
                "{:?} appears twice, in {} and {}",
                one.name, one.component, other.component
            ));
        }
    }
    faults.extend(folders_that_are_items(items));
    faults.dedup();
    faults
}

/// `cni` and `cni/bridge` cannot both be files.
fn folders_that_are_items(items: &[Item]) -> impl Iterator<Item = String> + '_ {
    items.iter().filter_map(|item| {
        let mut folder = item.name.as_str();
        while let Some((above, _)) = folder.rsplit_once('/') {
            folder = above;
            let found = items.binary_search_by(|other| other.name.as_str().cmp(folder));
            if found.is_ok() {
                return Some(format!(
                    "{folder:?} cannot be both an item and the directory of {:?}",
                    item.name
                ));
            }
        }
        None
    })
}

/// A relative path that leads nowhere else, whatever it is appended to.
pub(super) fn check_name(name: &str) -> Result<(), &'static str> {
    if name == MANIFEST {
        return Err("is reserved for the manifest");
    }
    if name.len() > LONGEST_NAME {
        return Err("is longer than 200 bytes");
    }
    if name.starts_with('/') {
        return Err("is an absolute path");
    }
    for part in name.split('/') {
        check_word(part)?;
    }
    Ok(())
}

/// A part of a name, a component or a version: visible, no option of a command, no hidden file and no `..`.
pub(crate) fn check_word(word: &str) -> Result<(), &'static str> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._+-~".contains(&byte);
    if word.is_empty() {
        Err("is empty or has an empty part")
    } else if word == ".." || word == "." {
        Err("contains `.` or `..` as a path component")
    } else if !word.as_bytes()[0].is_ascii_alphanumeric() {
        Err("has a part that does not begin with a letter or digit")
    } else if !word.bytes().all(plain) {
        Err("contains characters other than letters, digits and . _ + - ~")
    } else {
        Ok(())
    }
}
