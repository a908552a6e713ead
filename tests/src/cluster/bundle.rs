//! The bundle that clusters of the tests are installed from: laid out as releases, and packed by `provisioner bundle create`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Take};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::cluster::images::Image;
use crate::cluster::parts::{self, Kubernetes, Parts, Release};
use crate::folder::Folder;
use crate::program;
use crate::tool::Tool;

/// Programs of Debian's packages: the component, the package that says its version, where the program is in it, and the item.
const DEBIAN: [(&str, &str, &str, &str); 13] = [
    (
        "containerd",
        "containerd",
        "/usr/bin/containerd",
        "containerd",
    ),
    (
        "containerd",
        "containerd",
        "/usr/bin/containerd-shim-runc-v2",
        "containerd-shim-runc-v2",
    ),
    ("containerd", "containerd", "/usr/bin/ctr", "ctr"),
    ("runc", "runc", "/usr/sbin/runc", "runc"),
    ("docker", "docker.io", "/usr/sbin/dockerd", "dockerd"),
    ("docker", "docker.io", "/usr/bin/docker", "docker"),
    (
        "docker",
        "docker.io",
        "/usr/sbin/docker-proxy",
        "docker-proxy",
    ),
    (
        "kubectl",
        "kubernetes-client",
        "/usr/bin/kubectl",
        "kubectl",
    ),
    ("conntrack", "conntrack", "/usr/sbin/conntrack", "conntrack"),
    (
        "cni",
        "containernetworking-plugins",
        "/usr/lib/cni/bridge",
        "cni/bridge",
    ),
    (
        "cni",
        "containernetworking-plugins",
        "/usr/lib/cni/host-local",
        "cni/host-local",
    ),
    (
        "cni",
        "containernetworking-plugins",
        "/usr/lib/cni/loopback",
        "cni/loopback",
    ),
    (
        "cni",
        "containernetworking-plugins",
        "/usr/lib/cni/portmap",
        "cni/portmap",
    ),
];

const KUBERNETES: [&str; 5] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kube-proxy",
];

const LINKERD: &str = "edge-26.8.3+double";
/// The version that the double of F5's controller stands for.
pub(crate) const F5: &str = "5.8.2+double";

/// Programs of ours, doubles among them: the component and the version that each stands for.
const OWN: [(&str, &str, &str); 6] = [
    ("gatehouse", env!("CARGO_PKG_VERSION"), "provisioner-agent"),
    ("gatehouse", env!("CARGO_PKG_VERSION"), "provisioner"),
    ("gatehouse", env!("CARGO_PKG_VERSION"), "nodeguard"),
    ("gatehouse", env!("CARGO_PKG_VERSION"), "router"),
    ("flannel", "0.28.9+double", "flanneld"),
    ("linkerd", LINKERD, "linkerd"),
];

/// Licences of what is not under Apache-2.0.
const LICENCES: [(&str, &str); 7] = [
    ("traefik", "MIT"),
    ("restic", "BSD-2-Clause"),
    ("ingress-nginx", "Apache-2.0 AND BSD-2-Clause"),
    ("nginx-ingress", "Apache-2.0 AND BSD-2-Clause"),
    ("conntrack", "GPL-2.0-or-later"),
    ("pause", "GPL-2.0-only"),
    ("web", "GPL-2.0-only"),
];

/// Names a bundle that replaces the tests' own, as a directory or a tar archive.
const VARIABLE: &str = "GATEHOUSE_TEST_BUNDLE";

/// A bundle in a folder. Nobody replaces it as long as this lives.
#[derive(Debug)]
pub struct Bundle {
    folder: PathBuf,
    _lock: Option<File>,
}

impl Bundle {
    /// The bundle that `GATEHOUSE_TEST_BUNDLE` names, or else the current Kubernetes and the newer etcd.
    ///
    /// # Errors
    /// As [`Bundle::of`].
    pub fn current() -> Result<Self> {
        let Some(path) = std::env::var_os(VARIABLE).filter(|it| !it.is_empty()) else {
            return Self::of(Kubernetes::Current, Release::Newer);
        };
        let path = PathBuf::from(path);
        if !path.is_absolute() {
            bail!("{VARIABLE} must be an absolute path");
        }
        open_item(&path, "bundle.json").context(VARIABLE)?;
        Ok(Self {
            folder: path,
            _lock: None,
        })
    }

    /// This Kubernetes with the etcd of this Debian, below cargo's target directory. It is packed again if anything that goes
    /// into it has changed.
    ///
    /// # Errors
    /// If a part of it is missing, with the command that makes it.
    pub fn of(kubernetes: Kubernetes, etcd: Release) -> Result<Self> {
        let sources = Sources::find(etcd, &kubernetes.directory()?)?;
        let name = format!("{kubernetes:?}-{etcd:?}").to_lowercase();
        Self::cached(&name, &sources)
    }

    /// The current Kubernetes with Debian's latest runc, which needs a newer glibc than Debian 12 has.
    ///
    /// # Errors
    /// As [`Bundle::of`].
    pub fn for_debian_13() -> Result<Self> {
        let mut sources = Sources::find(Release::Newer, &Kubernetes::Current.directory()?)?;
        let version = sources.parts.version(Release::Newer, "runc")?;
        let file = sources.parts.file(Release::Newer, "/usr/sbin/runc")?;
        replace_runc(&mut sources.programs, &version, file);
        Self::cached("debian-13", &sources)
    }

    /// The current one with Traefik and the Gateway API.
    ///
    /// # Errors
    /// As [`Bundle::of`].
    pub fn with_gateway() -> Result<Self> {
        if std::env::var_os(VARIABLE).is_some_and(|it| !it.is_empty()) {
            return Self::current();
        }
        let mut sources = Sources::find(Release::Newer, &Kubernetes::Current.directory()?)?;
        let version = parts::GATEWAY_API;
        let definitions =
            parts::downloaded(&format!("gateway-api-{version}/standard-install.yaml"))?;
        sources.programs.insert(
            format!("gateway-api/{version}/manifests/gateway-api.yaml"),
            definitions,
        );
        sources.has_traefik = true;
        Self::cached("gateway", &sources)
    }

    fn cached(name: &str, sources: &Sources) -> Result<Self> {
        let place = program::build_folder()?.join("bundles").join(name);
        fs::create_dir_all(&place)?;
        // Without this turn, a test that lost the race to pack would wait for the winner's whole test.
        let turn = File::open(&place)?;
        turn.lock()?;
        let lock = File::create(place.join("lock"))?;
        let (folder, stamp) = (place.join("bundle"), place.join("made-of"));
        let wanted = sources.fingerprint()?;
        if !fs::read_to_string(&stamp).is_ok_and(|it| it == wanted) {
            lock.lock()?;
            let _ = fs::remove_file(&stamp);
            if folder.exists() {
                crate::folder::remove(&folder)?;
            }
            sources.pack(&folder)?;
            fs::write(&stamp, &wanted)?;
            lock.unlock()?;
        }
        lock.lock_shared()?;
        Ok(Self {
            folder,
            _lock: Some(lock),
        })
    }

    /// Where it is.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }
}

/// Opens a file of any bundle, be that a directory or a tar archive.
///
/// # Errors
/// If the bundle does not have it.
pub fn open_item(bundle: &Path, name: &str) -> Result<Take<File>> {
    if bundle.is_dir() {
        let file = File::open(bundle.join(name));
        return Ok(file
            .with_context(|| format!("open {name} in {}", bundle.display()))?
            .take(u64::MAX));
    }
    let mut file = File::open(bundle)?;
    for entry in tar::Archive::new(File::open(bundle)?).entries_with_seek()? {
        let entry = entry?;
        let path = entry.path()?;
        if path.strip_prefix(".").unwrap_or(&path) == Path::new(name) {
            file.seek(SeekFrom::Start(entry.raw_file_position()))?;
            return Ok(file.take(entry.size()));
        }
    }
    bail!("bundle {} has no {name}", bundle.display())
}

/// Copies a bundle directory, with other content for some items.
///
/// # Errors
/// If it is no directory, or lacks one of them.
pub fn derive(bundle: &Path, copy: &Path, items: &[(&str, &[u8])]) -> Result<()> {
    Tool::new("cp")
        .args(["-r"])
        .args([bundle, copy])
        .succeed()?;
    let mut manifest: serde_json::Value =
        serde_json::from_slice(&fs::read(copy.join("bundle.json"))?)?;
    for (name, bytes) in items {
        fs::write(copy.join(name), bytes)?;
        let mut entries = manifest["items"].as_array_mut().into_iter().flatten();
        let entry = entries
            .find(|it| it["name"] == *name)
            .with_context(|| format!("no {name}"))?;
        entry["bytes"] = bytes.len().into();
        entry["sha256"] = super::sha256(bytes).into();
    }
    Ok(fs::write(copy.join("bundle.json"), manifest.to_string())?)
}

/// The entry of an item in any bundle's manifest.
///
/// # Errors
/// If the bundle does not have it.
pub fn describe(bundle: &Path, name: &str) -> Result<serde_json::Value> {
    let manifest: serde_json::Value =
        serde_json::from_reader(std::io::BufReader::new(open_item(bundle, "bundle.json")?))?;
    let mut items = manifest["items"].as_array().into_iter().flatten();
    let item = items.find(|it| it["name"] == name).cloned();
    item.with_context(|| format!("bundle {} has no {name}", bundle.display()))
}

/// Programs of a cluster with this Kubernetes, by their place among releases: `etcd/3.5.30/etcd`.
///
/// # Errors
/// If one is missing, with the command that makes it.
pub fn programs(kubernetes: &Path) -> Result<BTreeMap<String, PathBuf>> {
    Ok(Sources::find(Release::Newer, kubernetes)?.programs)
}

/// What goes in, by its place among the releases: `etcd/3.5.30/etcd`.
struct Sources {
    parts: Parts,
    programs: BTreeMap<String, PathBuf>,
    has_traefik: bool,
}

impl Sources {
    fn find(etcd: Release, kubernetes: &Path) -> Result<Self> {
        let parts = Parts::get()?;
        let mut programs = BTreeMap::new();
        // Before 1.26 Kubernetes speaks to containerd 1, and from 1.38 on to 2 alone.
        let own = parts::version(kubernetes)?;
        let of_today = parts::minor(&own)? >= 26;
        for (component, package, path, item) in DEBIAN {
            let release = match component {
                "containerd" | "cni" if of_today => Release::Newer,
                _ => Release::Stable,
            };
            let version = parts.version(release, package)?;
            let file = parts.file(release, path)?;
            programs.insert(format!("{component}/{version}/{item}"), file);
        }
        if of_today {
            let file = parts::downloaded(&format!("runc-{}/runc", parts::RUNC))?;
            replace_runc(&mut programs, parts::RUNC, file);
        }
        let version = parts.version(etcd, "etcd-server")?;
        for item in ["etcd", "etcdctl"] {
            let file = parts.file(etcd, &format!("/usr/bin/{item}"))?;
            programs.insert(format!("etcd/{version}/{item}"), file);
        }
        // Debian's is too old for a current API server.
        if kubernetes.join("kubectl").exists() {
            programs.retain(|path, _| !path.ends_with("/kubectl"));
            programs.insert(
                format!("kubernetes/{own}/kubectl"),
                kubernetes.join("kubectl"),
            );
        }
        for item in KUBERNETES {
            programs.insert(format!("kubernetes/{own}/{item}"), kubernetes.join(item));
        }
        for (component, version, item) in OWN {
            programs.insert(
                format!("{component}/{version}/{item}"),
                program::binary(item)?,
            );
        }
        let restic = parts::RESTIC;
        programs.insert(
            format!("restic/{restic}/restic"),
            parts::downloaded(&format!("restic-{restic}/restic"))?,
        );
        Ok(Self {
            parts,
            programs,
            has_traefik: false,
        })
    }

    /// Tells whether anything is another one than before, without reading it. Images are made by this crate, and the doubles
    /// are linked anew whenever it changes.
    fn fingerprint(&self) -> Result<String> {
        let images = [program::binary("ingress"), parts::coredns()];
        let mut text = format!("{}\n", self.parts.root(Release::Stable).display());
        for file in self.programs.values().cloned().map(Ok).chain(images) {
            let file = file?;
            let found = fs::metadata(&file).with_context(|| format!("read {}", file.display()))?;
            let _ = writeln!(
                text,
                "{} {} {}.{}",
                file.display(),
                found.len(),
                found.mtime(),
                found.mtime_nsec()
            );
        }
        Ok(text)
    }

    fn pack(&self, output: &Path) -> Result<()> {
        let folder = Folder::new("releases")?;
        let releases = folder.path();
        let place = |path: &str| -> Result<PathBuf> {
            let file = releases.join(path);
            fs::create_dir_all(file.parent().context("a file is in a folder")?)?;
            Ok(file)
        };
        for (path, source) in &self.programs {
            let file = place(path)?;
            if OWN.iter().any(|(.., item)| path.ends_with(item)) {
                // Nine tenths of a debug build are for debuggers.
                Tool::new("strip")
                    .args(["-o"])
                    .args([&file, source])
                    .succeed()?;
            } else {
                fs::copy(source, &file).with_context(|| format!("copy {}", source.display()))?;
            }
        }
        for (component, version, image) in [
            ("pause", "3.2+double", Image::pause(&self.parts)?),
            ("coredns", parts::COREDNS, Image::dns(&self.parts)?),
            (
                "ingress-nginx",
                "1.3.1+double",
                Image::ingress(&self.parts)?,
            ),
            ("nginx-ingress", F5, Image::ingress_f5(&self.parts)?),
            ("linkerd", LINKERD, Image::linkerd_controller(&self.parts)?),
            ("linkerd", LINKERD, Image::linkerd_proxy(&self.parts)?),
            ("web", "1", Image::web(&self.parts)?),
        ] {
            let item = image
                .name()
                .rsplit('/')
                .next()
                .and_then(|it| it.split(':').next());
            let item = item.context("an image has a name")?;
            image.save(&place(&format!("{component}/{version}/images/{item}.tar"))?)?;
        }
        if self.has_traefik {
            Image::traefik(&self.parts)?.save(&place(&format!(
                "traefik/{}/images/traefik.tar",
                parts::TRAEFIK
            ))?)?;
        }
        for entry in fs::read_dir(releases)? {
            let entry = entry?;
            let component = entry.file_name();
            let other = LICENCES.iter().find(|(name, _)| component == *name);
            let licence = other.map_or("Apache-2.0", |(_, licence)| licence);
            fs::write(entry.path().join("LICENSE"), licence)?;
        }
        Tool::new(&program::binary("provisioner")?.to_string_lossy())
            .args(["bundle", "create"])
            .args([releases, Path::new("--output"), output])
            .succeed()
            .map(drop)
    }
}

fn replace_runc(programs: &mut BTreeMap<String, PathBuf>, version: &str, file: PathBuf) {
    programs.retain(|path, _| !path.starts_with("runc/"));
    programs.insert(format!("runc/{version}/runc"), file);
}
