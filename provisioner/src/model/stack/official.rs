//! Official releases: which versions make a cluster together, and where their makers have them. Looked up in 2026.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use config::cluster::Version;
use serde::Serialize;

/// The oldest minor release of Kubernetes that official releases are packed for. Before, kube-proxy runs `conntrack`, which
/// its makers have as sources only.
const OLDEST: u16 = super::WITHOUT_CONNTRACK;

/// The first minor release of Kubernetes that gets the table's etcd, and the etcd of older ones.
const WITH_ETCD_3_6: u16 = 34;
const ETCD_3_5: &str = "3.5.33";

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
    pub items: &'static [&'static str],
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
}

/// A [`Release`] with placeholders.
pub(crate) struct Row {
    pub component: &'static str,
    pub version: &'static str,
    pub tested: Option<&'static str>,
    pub licence: &'static str,
    pub items: &'static [&'static str],
    pub place: Template,
}

/// Where a release is. `{version}`, `{arch}` and `{item}` are filled in.
pub(crate) enum Template {
    /// One file for each item if `{item}` is in the address, else one for all.
    Files(&'static str, &'static str),
    Image(&'static str),
    ProgramOfImage(&'static str),
}

/// Everything but the add-ons. Kubernetes' own version stands for an empty one.
const TABLE: [Row; 8] = [
    Row {
        component: "kubernetes",
        version: "",
        tested: Some("1.34.3"),
        licence: "Apache-2.0",
        items: &[
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
            "kubectl",
            "kubelet",
            "kube-proxy",
        ],
        place: Template::Files(
            "https://dl.k8s.io/release/v{version}/bin/linux/{arch}/{item}",
            "https://dl.k8s.io/release/v{version}/bin/linux/{arch}/{item}.sha256",
        ),
    },
    Row {
        component: "etcd",
        version: "3.6.14",
        tested: Some("3.6.14"),
        licence: "Apache-2.0",
        items: &["etcd", "etcdctl", "etcdutl"],
        place: Template::Files(
            "https://github.com/etcd-io/etcd/releases/download/v{version}/etcd-v{version}-linux-{arch}.tar.gz",
            "https://github.com/etcd-io/etcd/releases/download/v{version}/SHA256SUMS",
        ),
    },
    Row {
        component: "containerd",
        version: "2.3.4",
        tested: Some("2.1.9"),
        licence: "Apache-2.0",
        items: &["containerd", "containerd-shim-runc-v2", "ctr"],
        // Whatever C library a host has.
        place: Template::Files(
            "https://github.com/containerd/containerd/releases/download/v{version}/\
             containerd-static-{version}-linux-{arch}.tar.gz",
            "https://github.com/containerd/containerd/releases/download/v{version}/\
             containerd-static-{version}-linux-{arch}.tar.gz.sha256sum",
        ),
    },
    Row {
        component: "runc",
        version: "1.4.3",
        tested: Some("1.1.5"),
        licence: "Apache-2.0",
        items: &["runc"],
        place: Template::Files(
            "https://github.com/opencontainers/runc/releases/download/v{version}/runc.{arch}",
            "https://github.com/opencontainers/runc/releases/download/v{version}/runc.sha256sum",
        ),
    },
    Row {
        component: "cni",
        version: "1.9.1",
        tested: Some("1.1.1"),
        licence: "Apache-2.0",
        items: &[
            "cni/bridge",
            "cni/host-local",
            "cni/loopback",
            "cni/portmap",
        ],
        place: Template::Files(
            "https://github.com/containernetworking/plugins/releases/download/v{version}/\
             cni-plugins-linux-{arch}-v{version}.tgz",
            "https://github.com/containernetworking/plugins/releases/download/v{version}/\
             cni-plugins-linux-{arch}-v{version}.tgz.sha256",
        ),
    },
    Row {
        component: "flannel",
        version: "0.28.9",
        tested: Some("0.28.9"),
        licence: "Apache-2.0",
        items: &["flanneld"],
        place: Template::ProgramOfImage("ghcr.io/flannel-io/flannel:v{version}"),
    },
    Row {
        component: "pause",
        version: "3.10.2",
        tested: None,
        licence: "Apache-2.0",
        items: &["images/pause.tar"],
        place: Template::Image("registry.k8s.io/pause:{version}"),
    },
    Row {
        component: "restic",
        version: "0.18.1",
        tested: Some("0.18.1"),
        licence: "BSD-2-Clause",
        items: &["restic"],
        place: Template::ProgramOfImage("ghcr.io/restic/restic:{version}"),
    },
];

/// Where the newest patch of a minor release stands: `v1.37.2`.
#[must_use]
pub fn newest(minor: u16) -> String {
    format!("https://dl.k8s.io/release/stable-1.{minor}.txt")
}

/// The releases that make a bundle for this Kubernetes. `chosen` has versions that somebody wants instead of the table's, by
/// component.
///
/// # Errors
/// There are none for a Kubernetes so old, or a component that was chosen is none of these.
pub(crate) fn releases(
    kubernetes: Kubernetes,
    addons: impl Iterator<Item = &'static Row>,
    chosen: &BTreeMap<String, String>,
) -> Result<Vec<Release>, String> {
    let (Kubernetes::Minor(minor) | Kubernetes::Patch(Version { minor, .. })) = kubernetes;
    if minor < OLDEST {
        return Err(format!(
            "upstream releases can be downloaded for Kubernetes 1.{OLDEST} and newer; for \
             {kubernetes}, unpack them into a releases directory (see `provisioner bundle create \
             --help`)"
        ));
    }
    let rows = Vec::from_iter(TABLE.iter().chain(addons));
    let known = |name: &String| rows.iter().any(|row| row.component == name);
    if let Some(name) = chosen.keys().find(|name| !known(name)) {
        let names: Vec<&str> = rows.iter().map(|row| row.component).collect();
        return Err(format!(
            "unknown component {name:?}; the components are {}",
            names.join(", ")
        ));
    }
    let own = kubernetes.to_string();
    let version = |row: &Row| match chosen.get(row.component) {
        Some(chosen) => chosen.clone(),
        None if row.version.is_empty() => own.clone(),
        None if row.component == "etcd" && minor < WITH_ETCD_3_6 => ETCD_3_5.to_owned(),
        // The compatibility matrix in its README.
        None if row.component == "metrics-server" && minor < 34 => "0.8.1".to_owned(),
        None => row.version.to_owned(),
    };
    Ok(rows.iter().map(|row| row.release(version(row))).collect())
}

impl Row {
    fn release(&self, version: String) -> Release {
        let filled = |template: &str, item: &str| {
            template
                .replace("{version}", &version)
                .replace("{arch}", architecture())
                .replace("{item}", item)
        };
        let place = match self.place {
            Template::Files(address, sums) => {
                let each = if address.contains("{item}") {
                    self.items
                } else {
                    &[""]
                };
                let download = |item: &&str| Download {
                    address: filled(address, item),
                    sums: filled(sums, item),
                };
                Place::Files(each.iter().map(download).collect())
            }
            Template::Image(reference) => Place::Image(filled(reference, "")),
            Template::ProgramOfImage(reference) => Place::ProgramOfImage(filled(reference, "")),
        };
        let items = match self.component {
            "etcd" if !super::needs_etcdutl(&version) => &["etcd", "etcdctl"],
            _ => self.items,
        };
        Release {
            component: self.component,
            version,
            tested: self.tested,
            licence: self.licence,
            items,
            place,
        }
    }
}

/// Hosts have the architecture of the operator's machine. Go's word for it.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use config::cluster::ClusterSpec;

    use super::*;
    use crate::model::render::addons::releases;
    use crate::model::stack::{Stack, at};

    #[test]
    fn they_hold_all_that_a_current_cluster_needs_and_go_together() {
        let text = include_str!("../../../../config/examples/cluster.yaml");
        let mut spec = ClusterSpec::parse(text, std::path::Path::new("cluster.yaml")).unwrap();
        spec.runtime = None;
        for minor in [OLDEST, 36, 38] {
            spec.version = at(1, minor, 1);
            let releases = releases(Kubernetes::Patch(spec.version), &BTreeMap::new()).unwrap();
            let versions = releases.iter().flat_map(|it| {
                it.items
                    .iter()
                    .map(|item| ((*item).to_owned(), it.version.clone()))
            });
            let stack = Stack::choose(&spec, &versions.collect()).unwrap();
            let held: BTreeSet<&str> = releases.iter().flat_map(|it| it.items).copied().collect();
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
        let chosen = [("etcd".to_owned(), "3.5.99".to_owned())].into();
        let releases = releases(Kubernetes::Patch(at(1, 37, 2)), &chosen).unwrap();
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
        let arch = architecture();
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
            let releases = releases(Kubernetes::Minor(minor), &BTreeMap::new()).unwrap();
            let etcd = releases.iter().find(|it| it.component == "etcd").unwrap();
            assert!(etcd.version.starts_with(prefix), "1.{minor}");
            assert_eq!(etcd.items.contains(&"etcdutl"), has_etcdutl, "1.{minor}");
        }
    }

    #[test]
    fn what_is_not_there_is_named() {
        let wrong = [("etcdd".to_owned(), "1".to_owned())].into();
        assert!(
            releases(Kubernetes::Minor(37), &wrong)
                .unwrap_err()
                .contains("\"etcdd\"; the components are kubernetes, etcd,")
        );
        assert!(
            releases(Kubernetes::Patch(at(1, 20, 2)), &BTreeMap::new())
                .unwrap_err()
                .contains("1.32 and newer")
        );
    }
}
