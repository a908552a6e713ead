//! The single plan on Kubernetes 1.20 with Docker, with a followed log that is silent for three minutes.

use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::{Kubernetes, Release};

use crate::walkthrough;

#[test]
fn one_host_becomes_a_cluster_and_what_it_was_again() {
    let bundle = Bundle::of(Kubernetes::Docker, Release::Newer).unwrap();
    walkthrough::run(&bundle, "docker", Duration::from_secs(180));
}
