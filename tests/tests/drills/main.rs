//! Every change to a cluster, on up to six hosts, while its parts fail.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod debian_kernel;
mod kubeadm;
mod libvirt;
mod masters;
mod mishaps;
mod tutorial_in_qemu;
mod upgrade;
mod workers;
