//! The provisioner beside kubeadm, with a current Kubernetes. Needs root; a part of `./x test drills`.

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Kubernetes;

use crate::beside_kubeadm;

#[test]
fn the_same_cluster_by_a_current_kubeadm() {
    let kubernetes = Kubernetes::Current.directory().unwrap();
    let bundle = Bundle::current().unwrap();
    beside_kubeadm::compare("provisioner-kubeadm-current", &kubernetes, &bundle);
}
