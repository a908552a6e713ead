//! Debian's packages, unpacked by `tests/host/parts.sh` into a cache that outlives the checkout.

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
    /// A newer one: etcd 3.5.30, containerd 2 and kubectl alone.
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

/// The folder of the five programs of Kubernetes itself: `GATEHOUSE_KUBE_DIR`, or where `./x` puts them.
///
/// # Errors
/// If they have not been built.
pub fn kubernetes() -> Result<PathBuf> {
    let folder = match std::env::var_os("GATEHOUSE_KUBE_DIR") {
        Some(folder) => folder.into(),
        None => cache()?.join("kubernetes-1.20.2"),
    };
    if !folder.join("kubelet").is_file() {
        bail!(
            "there is no Kubernetes in {}: `./x kubernetes` builds it",
            folder.display()
        );
    }
    Ok(folder)
}

/// kubeadm of the Kubernetes in a folder: the one in there, or what `./x` has built of the same version.
///
/// # Errors
/// If there is none.
pub fn kubeadm(folder: &Path) -> Result<PathBuf> {
    let built = cache()?.join(format!("kubeadm-{}", version(folder)?));
    let mut places = [folder, &built].map(|it| it.join("kubeadm")).into_iter();
    places.find(|it| it.is_file()).with_context(|| {
        let folder = folder.display();
        format!("there is no kubeadm for {folder}: `./x test drills` builds one")
    })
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

/// Those of the minor release after it, for upgrades: `GATEHOUSE_KUBE_NEXT_DIR`, or what `./x` has found. `None`: nobody has it.
///
/// # Errors
/// If there is no home.
pub fn next_kubernetes() -> Result<Option<PathBuf>> {
    if let Some(folder) = std::env::var_os("GATEHOUSE_KUBE_NEXT_DIR") {
        return Ok(Some(folder.into()));
    }
    let folder = cache()?.join("kubernetes-1.21.2");
    let is_next = std::env::var_os("GATEHOUSE_KUBE_DIR").is_none() && folder.is_dir();
    Ok(is_next.then_some(folder))
}

/// Those of a current release, for the containerd stack: `GATEHOUSE_KUBE_DIR` if it has one, or what `./x` has fetched.
///
/// # Errors
/// If there is none.
pub fn current_kubernetes() -> Result<PathBuf> {
    let named = std::env::var_os("GATEHOUSE_KUBE_DIR").map(PathBuf::from);
    for folder in named
        .into_iter()
        .chain([cache()?.join("kubernetes-1.34.3")])
    {
        if folder.is_dir() && minor(&version(&folder)?)? >= 32 {
            return Ok(folder);
        }
    }
    bail!(
        "there is no current Kubernetes: `./x kubernetes` fetches one for x86, and GATEHOUSE_KUBE_DIR names any other"
    )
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
