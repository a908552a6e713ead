//! The upstream releases of a bundle, and their addresses.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use config::cluster::Version;
use serde::{Deserialize, Serialize};

use super::components::{self, Artifact, Component, Source};

/// The oldest minor release of Kubernetes that official releases are packed for. Before, kube-proxy runs `conntrack`, which
/// its makers have as sources only.
const OLDEST: u16 = super::WITHOUT_CONNTRACK;

/// The Kubernetes that somebody asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kubernetes {
    /// `1.37`: the newest patch of this minor release, which only its makers know.
    Minor(u16),
    /// `1.37.2`.
    Patch(Version),
}

impl FromStr for Kubernetes {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match (Version::parse(text), Version::parse(&format!("{text}.0"))) {
            (Ok(whole), _) if whole.major == 1 => Ok(Self::Patch(whole)),
            (_, Ok(first)) if first.major == 1 => Ok(Self::Minor(first.minor)),
            _ => Err("not a Kubernetes version: expected a form such as 1.34 or 1.34.3"),
        }
    }
}

impl fmt::Display for Kubernetes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Minor(minor) => write!(f, "1.{minor}.x"),
            Self::Patch(version) => version.fmt(f),
        }
    }
}

/// A release of one component.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Release {
    /// The component, as bundles call it.
    pub component: &'static str,
    /// Its version, without a `v`.
    pub version: String,
    /// The newest version that has run in a cluster. `None`: only a test double has.
    pub tested: Option<&'static str>,
    /// Its licence, as an SPDX expression.
    pub licence: &'static str,
    /// What is taken of it.
    pub items: Vec<&'static str>,
    /// Where it is.
    #[serde(flatten)]
    pub place: Place,
}

/// Where a release is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// Programs by themselves, or one archive of them.
    Files(Vec<Download>),
    /// An image that pods run.
    Image(String),
    /// An image with a program in it: nothing but its digest says what the program's bytes are.
    ProgramOfImage(String),
}

/// A file that is downloaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Download {
    /// Its address.
    pub address: String,
    /// The file that has its SHA-256.
    pub sums: String,
    /// Its SHA-256, if this provisioner knows it. `sums` is not requested then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<&'static str>,
}

impl Download {
    /// The file's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.address.rsplit('/').next().unwrap_or_default()
    }
}

/// The hosts' CPU architecture, by Go's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Architecture {
    /// x86-64
    Amd64,
    /// 64-bit Arm
    Arm64,
}

impl Architecture {
    /// That of this binary.
    pub const OWN: Self = if cfg!(target_arch = "aarch64") {
        Self::Arm64
    } else {
        Self::Amd64
    };

    /// Its name in addresses and images.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }
}

/// Where the newest patch of a minor release stands: `v1.37.2`.
#[must_use]
pub fn newest(minor: u16) -> String {
    format!("https://dl.k8s.io/release/stable-1.{minor}.txt")
}

/// The default version of each component for this Kubernetes.
///
/// # Errors
/// If there are no upstream releases for a Kubernetes so old.
pub(crate) fn defaults(kubernetes: Kubernetes) -> Result<BTreeMap<String, String>, String> {
    let (Kubernetes::Minor(minor) | Kubernetes::Patch(Version { minor, .. })) = kubernetes;
    if minor < OLDEST {
        return Err(format!(
            "upstream releases can be downloaded for Kubernetes 1.{OLDEST} and newer; for \
             {kubernetes}, unpack them into a releases directory (see `provisioner bundle create \
             --help`)"
        ));
    }
    let all = components::all().iter();
    let mut versions =
        BTreeMap::from_iter(all.map(|it| (it.name.clone(), it.default_for(minor).to_owned())));
    versions.insert("kubernetes".to_owned(), kubernetes.to_string());
    Ok(versions)
}

/// The releases of these versions, which are by component.
pub(crate) fn releases(
    versions: &BTreeMap<String, String>,
    architecture: Architecture,
) -> Vec<Release> {
    let mut releases = Vec::new();
    for component in components::all() {
        if let Some(version) = versions.get(&component.name) {
            releases.extend(
                component
                    .artifacts
                    .iter()
                    .map(|it| Release::of(component, it, version, architecture)),
            );
        }
    }
    releases
}

impl Release {
    fn of(
        component: &'static Component,
        artifact: &'static Artifact,
        version: &str,
        architecture: Architecture,
    ) -> Self {
        let filled = |template: &str, item: &str| {
            template
                .replace("{version}", version)
                .replace("{arch}", architecture.name())
                .replace("{item}", item)
        };
        let mut items = Vec::from_iter(artifact.items.iter().map(String::as_str));
        items.retain(|it| *it != "etcdutl" || super::needs_etcdutl(version));
        let place = match &artifact.source {
            Source::Files {
                address,
                sums,
                sha256,
            } => {
                let each = if address.contains("{item}") {
                    &items[..]
                } else {
                    &[""]
                };
                let download = |item: &&str| Download {
                    address: filled(address, item),
                    sums: filled(sums, item),
                    sha256: sha256.get(version).map(String::as_str),
                };
                Place::Files(each.iter().map(download).collect())
            }
            Source::Image(reference) => Place::Image(filled(reference, "")),
            Source::ProgramOfImage(reference) => Place::ProgramOfImage(filled(reference, "")),
        };
        Self {
            component: &component.name,
            version: version.to_owned(),
            tested: component.tested.as_deref(),
            licence: &component.licence,
            items,
            place,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use config::cluster::ClusterSpec;

    use super::*;
    use crate::model::stack::{Stack, at};

    fn of(kubernetes: Kubernetes) -> Vec<Release> {
        releases(&defaults(kubernetes).unwrap(), Architecture::Arm64)
    }

    #[test]
    fn they_hold_all_that_a_current_cluster_needs_and_go_together() {
        let text = include_str!("../../../../config/examples/cluster.yaml");
        let mut spec = ClusterSpec::parse(text, std::path::Path::new("cluster.yaml")).unwrap();
        spec.runtime = None;
        for minor in [OLDEST, 36, 38] {
            spec.version = at(1, minor, 1);
            let releases = of(Kubernetes::Patch(spec.version));
            let versions = releases.iter().flat_map(|it| {
                it.items
                    .iter()
                    .map(|item| ((*item).to_owned(), it.version.clone()))
            });
            let stack = Stack::choose(&spec, &versions.collect()).unwrap();
            let held: BTreeSet<&str> = releases.iter().flat_map(|it| &it.items).copied().collect();
            let ours = ["nodeguard", "provisioner", "router"];
            let missing = stack
                .items(&spec)
                .into_iter()
                .filter(|it| !held.contains(it));
            assert_eq!(missing.collect::<Vec<_>>(), ours, "1.{minor}");
        }
    }

    #[test]
    fn addresses_are_whole_and_a_chosen_version_stands_in_them() {
        let mut versions = defaults(Kubernetes::Patch(at(1, 37, 2))).unwrap();
        versions.insert("etcd".to_owned(), "3.5.99".to_owned());
        let releases = releases(&versions, Architecture::Arm64);
        let mut texts = Vec::new();
        for release in &releases {
            match &release.place {
                Place::Files(files) => {
                    texts.extend(
                        files
                            .iter()
                            .flat_map(|it| [it.address.clone(), it.sums.clone()]),
                    );
                }
                Place::Image(reference) | Place::ProgramOfImage(reference) => {
                    texts.push(reference.clone());
                }
            }
        }
        assert!(
            texts.iter().all(|it| !it.contains(['{', ' '])),
            "{texts:#?}"
        );
        let arch = "arm64";
        let kubelet = format!("https://dl.k8s.io/release/v1.37.2/bin/linux/{arch}/kubelet.sha256");
        assert!(texts.contains(&kubelet), "{texts:#?}");
        assert!(
            texts
                .iter()
                .any(|it| it.ends_with(&format!("/etcd-v3.5.99-linux-{arch}.tar.gz")))
        );
    }

    #[test]
    fn etcd_3_6_comes_with_etcdutl_from_kubernetes_1_34_on() {
        for (minor, prefix, has_etcdutl) in [(33, "3.5.", false), (34, "3.6.", true)] {
            let releases = of(Kubernetes::Minor(minor));
            let etcd = releases.iter().find(|it| it.component == "etcd").unwrap();
            assert!(etcd.version.starts_with(prefix), "1.{minor}");
            assert_eq!(etcd.items.contains(&"etcdutl"), has_etcdutl, "1.{minor}");
        }
    }

    #[test]
    fn an_old_kubernetes_has_no_upstream_releases() {
        let error = defaults(Kubernetes::Patch(at(1, 20, 2))).unwrap_err();
        assert!(error.contains("1.32 and newer"), "{error}");
    }
}
