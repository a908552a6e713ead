//! The provisioner beside kubeadm, with the Kubernetes of the other tests. Needs root; a part of `./x test drills`.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod beside_kubeadm;

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::{self, Release};

#[test]
fn the_same_cluster_by_kubeadm() {
    let kubernetes = parts::kubernetes().unwrap();
    let bundle = Bundle::get(Release::Newer).unwrap();
    beside_kubeadm::compare("provisioner-kubeadm", &kubernetes, &bundle);
}
