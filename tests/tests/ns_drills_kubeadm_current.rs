//! The provisioner beside kubeadm, with a current Kubernetes. Needs root; a part of `./x test drills`.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod beside_kubeadm;

use harness::cluster::bundle::Bundle;
use harness::cluster::parts;

#[test]
fn the_same_cluster_by_a_current_kubeadm() {
    let kubernetes = parts::current_kubernetes().unwrap();
    let bundle = Bundle::current(&kubernetes).unwrap();
    beside_kubeadm::compare("provisioner-kubeadm-current", &kubernetes, &bundle);
}
