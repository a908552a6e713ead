//! The provisioner beside kubeadm, with Kubernetes 1.20 and Docker. Needs root; a part of `./x test drills`.

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::{Kubernetes, Release};

use crate::beside_kubeadm;

#[test]
fn the_same_cluster_by_kubeadm() {
    let kubernetes = Kubernetes::Docker.directory().unwrap();
    let bundle = Bundle::of(Kubernetes::Docker, Release::Newer).unwrap();
    beside_kubeadm::compare("provisioner-kubeadm", &kubernetes, &bundle);
}
