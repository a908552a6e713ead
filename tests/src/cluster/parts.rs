//! Debian's packages and releases of Kubernetes, unpacked by `./x kubernetes` into a cache that outlives the checkout.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::cluster::sha256;
use crate::tool::Tool;

/// The script that makes the folder; its hash is a part of the folder's name.
const RECIPE: &str = include_str!("../../host/parts.sh");

/// Of which Debian something is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Debian 12, as the hosts are.
    Stable,
    /// A newer one: etcd 3.5.30, containerd 2, runc, the CNI plugins and kubectl alone.
    Newer,
}

/// The folder with all of them.
#[derive(Clone, Debug)]
pub struct Parts {
    folder: PathBuf,
}

impl Parts {
    /// `GATEHOUSE_PARTS`, or where `./x` puts them.
    ///
    /// # Errors
    /// If they have not been made since `tests/host/parts.sh` was changed.
    pub fn get() -> Result<Self> {
        let folder = match std::env::var_os("GATEHOUSE_PARTS") {
            Some(folder) => folder.into(),
            None => cache()?.join(format!("parts-{}", &sha256(RECIPE.as_ref())[..12])),
        };
        if !folder.is_dir() {
            bail!("{} is missing: `./x kubernetes` makes it", folder.display());
        }
        Ok(Self { folder })
    }

    /// A file of a package, by the path that it has where it is installed.
    ///
    /// # Errors
    /// If no package has it.
    pub fn file(&self, release: Release, path: &str) -> Result<PathBuf> {
        let file = self.root(release).join(path.trim_start_matches('/'));
        if !file.exists() {
            bail!("there is no {}", file.display());
        }
        Ok(file)
    }

    /// The version of what a package holds, without Debian's additions: `1.20.2` of `1.20.5+really1.20.2-1.1`.
    ///
    /// # Errors
    /// If it is not among them.
    pub fn version(&self, release: Release, package: &str) -> Result<String> {
        let file = self.root(release).join("packages");
        let packages = std::fs::read_to_string(&file)?;
        let mut lines = packages.lines().filter_map(|it| it.split_once(' '));
        let found = lines.find(|(name, _)| *name == package);
        let (_, version) = found.with_context(|| format!("no {package} in {}", file.display()))?;
        Ok(upstream(version).to_owned())
    }

    /// The root that the packages of a release were unpacked into.
    #[must_use]
    pub fn root(&self, release: Release) -> PathBuf {
        self.folder.join(match release {
            Release::Stable => "stable",
            Release::Newer => "newer",
        })
    }
}

/// A release of Kubernetes that `tests/host/kubernetes.sh` downloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kubernetes {
    /// What tests, the demo and the playground run. `GATEHOUSE_KUBE_DIR` names another.
    Current,
    /// The minor release before it, which upgrades start from. `GATEHOUSE_KUBE_PREVIOUS_DIR` names another.
    Previous,
    /// One whose kubelet still has dockershim. `GATEHOUSE_KUBE_DOCKER_DIR` names another.
    Docker,
}

impl Kubernetes {
    /// The directory with its binaries.
    ///
    /// # Errors
    /// If it has not been downloaded.
    pub fn directory(self) -> Result<PathBuf> {
        let (variable, version) = match self {
            Self::Current => ("GATEHOUSE_KUBE_DIR", "1.34.3"),
            Self::Previous => ("GATEHOUSE_KUBE_PREVIOUS_DIR", "1.33.4"),
            Self::Docker => ("GATEHOUSE_KUBE_DOCKER_DIR", "1.20.3"),
        };
        let directory = match std::env::var_os(variable).filter(|it| !it.is_empty()) {
            Some(directory) => directory.into(),
            None => cache()?.join(format!("kubernetes-{version}")),
        };
        if !directory.join("kubelet").is_file() {
            let directory = directory.display();
            bail!("{directory} has no kubelet: run `./x kubernetes`, or set {variable}");
        }
        Ok(directory)
    }
}

/// The version of `CoreDNS` that `tests/host/kubernetes.sh` downloads.
pub const COREDNS: &str = "1.8.4";

/// Its binary.
///
/// # Errors
/// If it has not been downloaded.
pub fn coredns() -> Result<PathBuf> {
    let file = cache()?.join(format!("coredns-{COREDNS}/coredns"));
    if !file.is_file() {
        bail!("{} is missing: run `./x kubernetes`", file.display());
    }
    Ok(file)
}

/// The version of conda-forge's restic.
pub const RESTIC: &str = "0.18.1";
/// The version of runc beside containerd 2.
pub const RUNC: &str = "1.4.1";
/// The version of Traefik.
pub const TRAEFIK: &str = "3.7.1";
/// The version of the CRDs of the Gateway API.
pub const GATEWAY_API: &str = "1.5.1";

/// Something that `./x` downloads into its cache: `seaweedfs-4.18/weed`.
///
/// # Errors
/// If it is missing.
pub fn downloaded(path: &str) -> Result<PathBuf> {
    let file = cache()?.join(path);
    if !file.exists() {
        bail!("{} is missing: run this through ./x", file.display());
    }
    Ok(file)
}

/// The version of the Kubernetes in a folder: `1.20.2`.
///
/// # Errors
/// If there is none.
pub fn version(folder: &Path) -> Result<String> {
    let kubelet = folder.join("kubelet");
    let version = Tool::new(&kubelet.to_string_lossy())
        .args(["--version"])
        .succeed()?;
    Ok(version.trim().trim_start_matches("Kubernetes v").to_owned())
}

/// The minor release of a version: 20 of `1.20.2`.
///
/// # Errors
/// If it is none.
pub fn minor(version: &str) -> Result<u16> {
    let minor = version.split('.').nth(1).and_then(|it| it.parse().ok());
    minor.with_context(|| format!("{version:?} is no version of Kubernetes"))
}

fn cache() -> Result<PathBuf> {
    let caches = std::env::var_os("XDG_CACHE_HOME")
        .filter(|it| !it.is_empty())
        .map(PathBuf::from)
        .or_else(|| Some(Path::new(&std::env::var_os("HOME")?).join(".cache")));
    Ok(caches.context("no HOME")?.join("gatehouse"))
}

fn upstream(version: &str) -> &str {
    let version = version.split_once(':').map_or(version, |(_, rest)| rest);
    let version = version
        .split_once("+really")
        .map_or(version, |(_, rest)| rest);
    version.split(['-', '+', '~']).next().unwrap_or(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debians_additions_to_versions_are_left_out() {
        for (debian, own) in [
            ("3.5.30-2", "3.5.30"),
            ("1:1.4.7-1+b2", "1.4.7"),
            ("1.6.20~ds1-1+deb12u3", "1.6.20"),
            ("20.10.24+dfsg1-1+deb12u1+b6", "20.10.24"),
            ("1.20.5+really1.20.2-1.1+deb12u1", "1.20.2"),
        ] {
            assert_eq!(upstream(debian), own);
        }
    }
}
