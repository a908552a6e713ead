//! The single plan on the current Kubernetes with containerd.

use std::time::Duration;

use harness::cluster::bundle::Bundle;

use crate::walkthrough;

#[test]
fn one_host_becomes_a_current_cluster_and_is_bare_again() {
    walkthrough::run(&Bundle::current().unwrap(), "containerd", Duration::ZERO);
}
