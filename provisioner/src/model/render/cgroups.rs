//! Who makes the control groups of pods. kubelet and the runtime have to agree on it.

use agent::component::{Component, Trace};
use agent::layout;
use config::cluster::Version;

use super::{Context, text};

/// The first minor release for which kubeadm takes systemd by default.
const WITH_SYSTEMD: u16 = 22;

/// A node's cgroup driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CgroupDriver {
    /// kubelet and the runtime make them behind systemd's back.
    Cgroupfs,
    /// They ask systemd, which with version 2 of control groups is to be the only one that writes there.
    #[default]
    Systemd,
}

impl CgroupDriver {
    /// The driver of a host on which these files were made. A node keeps the one that it began with: under another one the pods
    /// that it has get no new containers (Kubernetes' documentation, "Container Runtimes"). The receipt tells which that was,
    /// whatever somebody has done to the files themselves.
    #[must_use]
    pub fn of(kubernetes: Version, receipt: &[String]) -> Self {
        let is_new = !receipt.contains(&layout::program("kubelet"));
        if receipt.contains(&mark()) || (is_new && kubernetes.minor >= WITH_SYSTEMD) {
            Self::Systemd
        } else {
            Self::Cgroupfs
        }
    }

    /// As kubelet and Docker call it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Cgroupfs => "cgroupfs",
            Self::Systemd => "systemd",
        }
    }
}

/// Adds to kubelet what its driver brings along.
pub(super) fn complete(context: &Context<'_>, mut kubelet: Component) -> Component {
    if context.cgroup_driver == CgroupDriver::Systemd {
        kubelet.files.push(text(mark(), ""));
        // Traces are undone from the last one on: by then the pods' processes are killed, and systemd waits for none.
        let stop = ["systemctl", "stop", "kubepods.slice"].map(str::to_owned);
        kubelet.leaves.insert(0, Trace::Undo(stop.into()));
    }
    kubelet
}

/// Made together with kubelet on nodes whose driver is systemd.
fn mark() -> String {
    format!("{}/cgroup-driver-systemd", layout::STATE)
}
