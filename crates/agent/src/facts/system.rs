//! A host's distribution, and its services and settings that compete with a cluster.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The default is a system on which nothing is in the way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct System {
    /// `ID` and `ID_LIKE` of os-release(5).
    pub distributions: BTreeSet<String>,
    /// systemd's version.
    pub systemd: Option<u32>,
    /// What is in effect.
    pub conditions: BTreeSet<Condition>,
    /// The sources that firewalld permanently trusts, if it runs or is enabled.
    pub firewalld: Option<Vec<config::net::IpRange>>,
    /// The file by which systemd-networkd would configure a device of the pod network.
    pub networkd_file: Option<String>,
    /// For each queried sysctl, the last assignment in `sysctl.d` and in each file that is loaded separately.
    pub sysctls: Vec<SysctlSetting>,
}

/// A state of the system that preflight reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Condition {
    /// SELinux is enforcing, or will be after a reboot.
    Selinux,
    /// ufw is enabled.
    Ufw,
    /// `nftables.service` runs or is enabled, and flushes the whole ruleset.
    NftablesFlush,
    /// NetworkManager runs or is enabled, and may manage the pod network's devices.
    NetworkManager,
    /// cloud-init has not finished.
    CloudInit,
    /// `/etc/fstab` enables swap at boot.
    SwapAtBoot,
    /// apt is missing, or has no source of packages.
    NoPackageSource,
    /// The provisioner has tried to install packages within the last hour.
    PackagesTried,
}

/// An assignment in a sysctl file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SysctlSetting {
    /// The file's path.
    pub file: String,
    /// The sysctl, as it was queried.
    pub name: String,
    /// Its value.
    pub value: String,
}
