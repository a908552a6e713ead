//! The lock file of `bundle create`, and the choice of versions that follows from it. Pure.

use std::collections::BTreeMap;

use config::cluster::Version;
use serde::{Deserialize, Serialize};

use crate::model::bundle::check_word;
use crate::model::stack::components::{self, Component, Inclusion};
use crate::model::stack::official::{self, Architecture, Kubernetes, Place};

const FORMAT: u32 = 1;
/// The overrides that are no version.
const DEFAULT: &str = "default";
const NONE: &str = "none";
/// Starts the digest of an image whose archive records no manifest digest. The SHA-256 of the whole archive follows.
pub(super) const ARCHIVE_DIGEST: &str = "archive-sha256:";

/// What a bundle was made of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lock {
    format: u32,
    pub architecture: Architecture,
    /// The values of `--with`, by component. Later runs keep them.
    pub overrides: BTreeMap<String, String>,
    /// By component.
    pub versions: BTreeMap<String, String>,
    /// The SHA-256 of each file, and of each image's manifest, by address.
    pub digests: BTreeMap<String, String>,
}

/// What to download of a component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Exactly(String),
    /// This one, or a later patch.
    AtLeast(Version),
}

impl Choice {
    /// An override that names only a minor version stands for any of its patches.
    fn of_override(version: &str) -> Self {
        Version::parse(&format!("{version}.0"))
            .map_or_else(|_| Self::Exactly(version.to_owned()), Self::AtLeast)
    }
}

impl Lock {
    pub(crate) fn new(architecture: Architecture) -> Self {
        Self {
            format: FORMAT,
            architecture,
            overrides: BTreeMap::new(),
            versions: BTreeMap::new(),
            digests: BTreeMap::new(),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let format = serde_json::from_str::<serde_json::Value>(text)
            .map_err(|it| it.to_string())?["format"]
            .take();
        if format != FORMAT {
            return Err(format!(
                "it has format {format}, and this provisioner reads format {FORMAT}"
            ));
        }
        let lock: Self = serde_json::from_str(text).map_err(|it| it.to_string())?;
        lock.versions
            .iter()
            .chain(&lock.overrides)
            .try_for_each(|(name, version)| check(name, version))?;
        Ok(lock)
    }

    /// The reasons why this lock does not determine a bundle, which `--locked` requires. There are none if every required
    /// component has a version, the versions agree with the overrides, and the digests are those of exactly these versions' files.
    pub(crate) fn inconsistencies(&self) -> Vec<String> {
        let components = components::all().iter();
        let mut found =
            Vec::from_iter(components.filter_map(|component| self.version_problem(component)));
        let mut unused = self.digests.clone();
        for (address, prefixes) in self.downloads() {
            let is_digest = |digest: &str| {
                prefixes
                    .iter()
                    .any(|prefix| digest.strip_prefix(prefix).is_some_and(is_sha256))
            };
            match unused.remove(&address) {
                Some(digest) if is_digest(&digest) => {}
                Some(_) => found.push(format!("the digest of {address} is not a SHA-256")),
                None => found.push(format!("`digests` lacks {address}")),
            }
        }
        found.extend(unused.keys().map(|address| {
            format!("`digests` has {address:?}, which belongs to nothing in `versions`")
        }));
        found
    }

    fn version_problem(&self, component: &Component) -> Option<String> {
        let name = &component.name;
        let wanted = self.overrides.get(name).map(String::as_str);
        let Some(version) = self.versions.get(name) else {
            let is_needed = component.download == Inclusion::Always
                || wanted.is_some_and(|wanted| wanted != NONE);
            return is_needed.then(|| format!("`versions` lacks {name}"));
        };
        let wanted = wanted.filter(|wanted| *wanted != DEFAULT)?;
        let agrees = match (Choice::of_override(wanted), Version::parse(version)) {
            (Choice::Exactly(exact), _) => exact == *version,
            (Choice::AtLeast(first), Ok(locked)) => {
                (first.major, first.minor) == (locked.major, locked.minor)
            }
            (Choice::AtLeast(_), Err(_)) => false,
        };
        (!agrees).then(|| format!("`overrides` has {name}={wanted}, but `versions` has {version}"))
    }

    /// The address of each file and image of the locked versions, with the prefixes that its digest may have.
    fn downloads(&self) -> BTreeMap<String, &'static [&'static str]> {
        let mut downloads = BTreeMap::new();
        for release in official::releases(&self.versions, self.architecture) {
            match release.place {
                Place::Files(files) => {
                    downloads.extend(files.into_iter().map(|file| (file.address, &[""][..])))
                }
                Place::Image(reference) | Place::ProgramOfImage(reference) => {
                    downloads.insert(reference, &["sha256:", ARCHIVE_DIGEST][..]);
                }
            }
        }
        downloads
    }

    /// Adds a value of `--with`.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        check(name, value)?;
        let inclusion = components::named(name).map_or(Inclusion::Always, |it| it.download);
        match (value, inclusion) {
            (NONE, Inclusion::Always) => {
                return Err(format!(
                    "every cluster needs {name}, so it cannot be left out"
                ));
            }
            (NONE, Inclusion::OnRequest) => {
                self.versions.remove(name);
                self.overrides.remove(name)
            }
            (DEFAULT, Inclusion::Always | Inclusion::Optional) => self.overrides.remove(name),
            _ => self.overrides.insert(name.to_owned(), value.to_owned()),
        };
        Ok(())
    }

    /// The minor version that a run without `--kubernetes` continues with.
    pub(crate) fn kubernetes(&self) -> Kubernetes {
        let locked = self
            .versions
            .get("kubernetes")
            .and_then(|it| Version::parse(it).ok());
        Kubernetes::Minor(locked.unwrap_or_else(components::default_kubernetes).minor)
    }

    /// A warning for each component that these versions would take back, although no override asks for that.
    pub(super) fn downgrades(&self, versions: &BTreeMap<String, String>) -> Vec<String> {
        let downgrade = |(name, new): (&String, &String)| {
            let old = self
                .versions
                .get(name)
                .filter(|_| !self.overrides.contains_key(name))?;
            (Version::parse(new).ok()? < Version::parse(old).ok()?)
                .then(|| format!("{name} goes back from {old} in the lock file to {new}"))
        };
        versions.iter().filter_map(downgrade).collect()
    }

    /// By component. Within a minor version, none is older than last time.
    pub(super) fn choices(&self, kubernetes: Version) -> Result<BTreeMap<String, Choice>, String> {
        let mut choices = BTreeMap::new();
        for (name, default) in official::defaults(Kubernetes::Patch(kubernetes))? {
            let is_on_request =
                components::named(&name).is_some_and(|it| it.download == Inclusion::OnRequest);
            let choice = match self.overrides.get(&name).map(String::as_str) {
                Some(NONE) => continue,
                // Clusters may use what an earlier default included.
                None if is_on_request && !self.versions.contains_key(&name) => continue,
                None if name == "kubernetes" => Choice::Exactly(default),
                None | Some(DEFAULT) => {
                    Version::parse(&default).map_or(Choice::Exactly(default), Choice::AtLeast)
                }
                Some(own) => Choice::of_override(own),
            };
            let locked = self
                .versions
                .get(&name)
                .and_then(|it| Version::parse(it).ok());
            let choice = match (choice, locked) {
                (Choice::AtLeast(new), Some(old))
                    if (new.major, new.minor) == (old.major, old.minor) =>
                {
                    Choice::AtLeast(new.max(old))
                }
                (choice, _) => choice,
            };
            choices.insert(name, choice);
        }
        Ok(choices)
    }
}

/// Whether the text is a SHA-256 as `sha256sum` prints it.
pub(super) fn is_sha256(text: &str) -> bool {
    text.len() == 64
        && text
            .bytes()
            .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

/// A version becomes part of a path and of an address.
fn check(name: &str, version: &str) -> Result<(), String> {
    if components::named(name).is_none() {
        let names = Vec::from_iter(components::all().iter().map(|it| it.name.as_str()));
        return Err(format!(
            "unknown component {name:?}; the components are {}",
            names.join(", ")
        ));
    }
    check_word(version).map_err(|reason| format!("the version {version:?} {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::stack::at;

    fn choice(with: &[(&str, &str)], locked: &str, name: &str) -> Option<Choice> {
        let mut lock = Lock::new(Architecture::Amd64);
        lock.versions.insert(name.to_owned(), locked.to_owned());
        for (name, value) in with {
            lock.set(name, value).unwrap();
            lock = Lock::parse(&serde_json::to_string(&lock).unwrap()).unwrap();
        }
        lock.choices(at(1, 36, 8)).unwrap().remove(name)
    }

    #[test]
    fn an_override_stays_until_it_is_reset() {
        let pin = ("runc", "1.4.1");
        let default = choice(&[], "1.0.0", "runc");
        assert_eq!(
            choice(&[pin], "1.4.9", "runc"),
            Some(Choice::Exactly("1.4.1".into()))
        );
        assert_eq!(choice(&[pin, ("runc", DEFAULT)], "1.0.0", "runc"), default);
        assert_eq!(
            choice(&[("runc", "9.5")], "1.0.0", "runc"),
            Some(Choice::AtLeast(at(9, 5, 0)))
        );
        assert_eq!(
            choice(&[("runc", "9.5")], "9.5.7", "runc"),
            Some(Choice::AtLeast(at(9, 5, 7)))
        );
    }

    #[test]
    fn add_ons_can_be_named_and_left_out() {
        let new = Lock::new(Architecture::Amd64)
            .choices(at(1, 37, 0))
            .unwrap();
        assert!(!new.contains_key("linkerd") && !new.contains_key("ingress-nginx"));
        // An earlier default included it.
        assert!(choice(&[], "1", "ingress-nginx").is_some());
        assert!(choice(&[("linkerd", DEFAULT)], "1", "linkerd").is_some());
        assert_eq!(
            choice(&[("linkerd", DEFAULT), ("linkerd", NONE)], "1", "linkerd"),
            None
        );
        assert_eq!(
            choice(&[("ingress-nginx", NONE)], "1", "ingress-nginx"),
            None
        );
    }

    #[test]
    fn a_wrong_name_or_version_is_an_error_also_in_the_file() {
        let mut lock = Lock::new(Architecture::Amd64);
        assert!(
            lock.set("etcdd", "1")
                .unwrap_err()
                .contains("the components are kubernetes, etcd,")
        );
        assert!(lock.set("etcd", NONE).is_err());
        lock.versions.insert("etcd".into(), "../..".into());
        assert!(Lock::parse(&serde_json::to_string(&lock).unwrap()).is_err());
        assert!(
            Lock::parse(r#"{"format": 2, "new": 1}"#)
                .unwrap_err()
                .contains("format 2")
        );
    }

    /// A lock with the default version of every component except `without`, and all of their digests.
    fn complete(without: &str) -> Lock {
        let mut lock = Lock::new(Architecture::Amd64);
        lock.versions = official::defaults(Kubernetes::Patch(at(1, 36, 8))).unwrap();
        lock.versions.remove(without);
        for (address, prefixes) in lock.downloads() {
            lock.digests
                .insert(address, format!("{}{:064}", prefixes[0], 0));
        }
        lock
    }

    #[test]
    fn every_single_edit_of_a_complete_lock_makes_it_inconsistent() {
        let original = complete("");
        assert_eq!(original.inconsistencies(), [""; 0]);
        let assert_noticed = |edit: &dyn Fn(&mut Lock)| {
            let mut lock = original.clone();
            edit(&mut lock);
            assert!(!lock.inconsistencies().is_empty(), "{lock:?}");
        };
        assert_noticed(&|lock| lock.architecture = Architecture::Arm64);
        for (address, digest) in &original.digests {
            assert_noticed(&|lock| drop(lock.digests.remove(address)));
            for wrong in ["", &digest[1..]] {
                assert_noticed(&|lock| drop(lock.digests.insert(address.clone(), wrong.into())));
            }
        }
        for name in original.versions.keys() {
            assert_noticed(&|lock| drop(lock.versions.remove(name)));
            for wrong in ["99.0.1", "99.0", NONE] {
                assert_noticed(&|lock| drop(lock.versions.insert(name.clone(), wrong.into())));
                assert_noticed(&|lock| drop(lock.overrides.insert(name.clone(), wrong.into())));
            }
        }
    }

    #[test]
    fn a_lock_may_lack_only_what_is_optional_and_not_asked_for() {
        assert_eq!(
            complete("etcd").inconsistencies(),
            ["`versions` lacks etcd"]
        );
        let mut lock = complete("traefik");
        let etcd = lock.versions["etcd"].clone();
        let (minor, _) = etcd.rsplit_once('.').unwrap();
        for (name, value) in [
            ("etcd", minor),
            ("etcd", &etcd),
            ("traefik", NONE),
            ("linkerd", DEFAULT),
        ] {
            lock.set(name, value).unwrap();
            assert_eq!(lock.inconsistencies(), [""; 0]);
        }
        lock.set("traefik", "3.7").unwrap();
        assert_eq!(lock.inconsistencies(), ["`versions` lacks traefik"]);
    }
}
