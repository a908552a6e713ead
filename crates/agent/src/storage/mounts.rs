//! Which images are mounted, and which pods use which volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::Result;
use nix::unistd::Pid;

/// Part of the path at which kubelet mounts a `local` volume for a pod.
const POD_VOLUME: &str = "/volumes/kubernetes.io~local-volume/";

pub(super) struct Mounts {
    /// The file name of each mounted image, by volume.
    pub images: BTreeMap<String, String>,
    /// The UIDs of the pods that use each volume.
    pub pods: BTreeMap<String, BTreeSet<String>>,
}

impl Mounts {
    pub(super) fn read() -> Result<Self> {
        // The operator may have linked the directory to another disk.
        let own =
            fs::canonicalize(super::volume::mount_point("")).map(|it| format!("{}/", it.display()));
        let mut mounts = Self {
            images: BTreeMap::new(),
            pods: BTreeMap::new(),
        };
        for line in String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).lines() {
            let [_, _, device, _, path, ..] = Vec::from_iter(line.split(' '))[..] else {
                continue;
            };
            let path = path.replace(r"\040", " ");
            if let Some((pod, volume)) = path.split_once(POD_VOLUME) {
                mounts
                    .pods
                    .entry(volume.to_owned())
                    .or_default()
                    .insert(file_name(pod));
            } else if let Some(volume) = own.as_ref().ok().and_then(|it| path.strip_prefix(it))
                && let Ok(file) =
                    fs::read_to_string(format!("/sys/dev/block/{device}/loop/backing_file"))
                && !volume.contains('/')
            {
                mounts
                    .images
                    .insert(volume.to_owned(), file_name(file.trim_end()));
            }
        }
        Ok(mounts)
    }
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
