//! Flags that not every version has.

use config::cluster::Version;

/// Program, flag, and the minor releases that have it. What is not listed is there in every version that we render for;
/// a test holds the lists of 1.20 and 1.36 against it.
const RANGES: [(&str, &str, std::ops::Range<u16>); 7] = [
    // Before 1.23 they speak plain HTTP as well, unless this is 0.
    ("kube-controller-manager", "port", 0..23),
    ("kube-scheduler", "port", 0..23),
    // dockershim's.
    ("kubelet", "network-plugin", 0..24),
    ("kubelet", "cni-conf-dir", 0..24),
    ("kubelet", "cni-bin-dir", 0..24),
    ("kubelet", "pod-infra-container-image", 0..24),
    ("kubelet", "container-runtime", 0..24),
];

/// Whether this version of a Kubernetes program takes a flag that the table above has a range for.
#[must_use]
pub fn knows(version: Version, program: &str, flag: &str) -> bool {
    RANGES
        .iter()
        .find(|(its, name, _)| (*its, *name) == (program, flag))
        .is_none_or(|(_, _, minors)| minors.contains(&version.minor))
}
