//! Which images are mounted, and which pods use which volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::Result;
use nix::unistd::Pid;

use super::volume::ROOT;

/// The path of the ext4 image in a container.
pub(super) const LIVE_IMAGE: &str = "/live/volume.img";
/// Part of the path at which kubelet mounts a `local` volume for a pod.
const POD_VOLUME: &str = "/volumes/kubernetes.io~local-volume/";

#[derive(Default)]
pub(super) struct Mounts {
    /// The copy that is mounted, by volume.
    pub images: BTreeMap<String, u64>,
    /// The mounted containers, as `VOLUME.COPY`.
    pub containers: BTreeSet<String>,
    /// The volumes and containers that take no writes after an error.
    pub read_only: BTreeSet<String>,
    /// The UIDs of the pods that use each volume.
    pub pods: BTreeMap<String, BTreeSet<String>>,
}

impl Mounts {
    pub(super) fn read() -> Result<Self> {
        // The operator may have linked the directory to another disk.
        let real = |name| {
            let path = fs::canonicalize(format!("{ROOT}/{name}"));
            path.ok().map(|it| format!("{}/", it.display()))
        };
        let (images, containers) = (real("mounts"), real("containers"));
        let mut mounts = Self::default();
        for line in String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).lines() {
            let [_, _, device, _, path, .., options] = Vec::from_iter(line.split(' '))[..] else {
                continue;
            };
            let path = path.replace(r"\040", " ");
            let name_in = |directory: &Option<String>| {
                let name = path.strip_prefix(directory.as_ref()?)?;
                (!name.contains('/')).then(|| name.to_owned())
            };
            // Since Linux 6.15, ext4 stays `rw` after an error.
            let is_read_only = options
                .split(',')
                .any(|it| matches!(it, "ro" | "emergency_ro" | "shutdown"));
            if let Some((pod, volume)) = path.split_once(POD_VOLUME) {
                mounts
                    .pods
                    .entry(volume.to_owned())
                    .or_default()
                    .insert(file_name(pod));
            } else if let Some(stem) = name_in(&containers) {
                mounts.read_only.extend(is_read_only.then(|| stem.clone()));
                mounts.containers.insert(stem);
            } else if let Some(volume) = name_in(&images)
                && let Ok(file) =
                    fs::read_to_string(format!("/sys/dev/block/{device}/loop/backing_file"))
                && let Some(copy) = copy_in(file.trim_end())
            {
                mounts
                    .read_only
                    .extend(is_read_only.then(|| volume.clone()));
                mounts.images.insert(volume, copy);
            }
        }
        Ok(mounts)
    }

    pub(super) fn has_volumes(&self) -> bool {
        !self.images.is_empty() || !self.containers.is_empty()
    }

    /// The volumes of each pod that has more than one.
    pub(super) fn used_together(&self) -> BTreeSet<BTreeSet<String>> {
        let mut volumes = BTreeMap::<_, BTreeSet<_>>::new();
        for (volume, pods) in &self.pods {
            for pod in pods {
                volumes.entry(pod).or_default().insert(volume.clone());
            }
        }
        volumes.into_values().filter(|it| it.len() > 1).collect()
    }
}

/// The copy that a loop device's file belongs to.
fn copy_in(file: &str) -> Option<u64> {
    let stem = match file.strip_suffix(LIVE_IMAGE) {
        Some(container) => container,
        None => file.rsplit_once('.')?.0,
    };
    stem.rsplit_once('.')?.1.parse().ok()
}

/// The processes of these pods.
pub(super) fn processes(pods: &BTreeSet<String>) -> Result<BTreeSet<Pid>> {
    let of_pods = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        // systemd's cgroup driver writes underscores.
        let groups = fs::read_to_string(entry.path().join("cgroup"))
            .ok()?
            .replace('_', "-");
        pods.iter()
            .any(|it| groups.contains(&format!("pod{it}")))
            .then(|| Pid::from_raw(pid))
    };
    Ok(fs::read_dir("/proc")?
        .flatten()
        .filter_map(of_pods)
        .collect())
}

fn file_name(path: &str) -> String {
    path.rsplit('/').next().unwrap_or_default().to_owned()
}
