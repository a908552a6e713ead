//! Who reaches SSH.

use std::net::SocketAddr;

use harness::cluster::provisioned::ZONE;
use harness::cluster::wait;
use harness::guard::knock;
use serde_json::json;

use super::{EDGE, Installation};

pub(super) fn only_the_broker_reaches_ssh(installation: &Installation) {
    let (platform, host) = (&installation.platform, installation.host().host());
    for neighbour in [
        platform.site.host(installation.neighbour).host(),
        &platform.site.stranger,
    ] {
        for address in [host.v4, host.v6] {
            assert_eq!(
                knock::scan(&neighbour.namespace, address).unwrap(),
                [0; 0],
                "from {}",
                neighbour.name
            );
        }
    }
    assert!(!knock::is_shut(
        &platform.front().host().namespace,
        SocketAddr::new(host.v4, 22)
    ));
}

/// The operator's machine is no broker, and `platform adopt` needs the operator's own login.
pub(super) fn the_operator_logs_in_through_the_broker(installation: &Installation) {
    let site = &installation.platform.site;
    let ssh = SocketAddr::new(installation.host().host().v4, 22);
    assert!(knock::is_shut(&site.fleet.client.namespace, ssh));
    let output = site.provision(&["platform", "adopt", installation.host], 0);
    let output = output.unwrap();
    let said = output.stdout + &output.stderr;
    assert!(said.contains("already has its record"), "{said}");
}

/// The only edge host is lost. The cluster has never heard of its successor's address.
pub(super) fn a_restore_on_a_new_address_takes_the_cluster_over(installation: &mut Installation) {
    let ssh = SocketAddr::new(installation.host().host().v4, 22);
    let platform = &mut installation.platform;
    platform.add_edge_host("edge-2").unwrap();
    platform.destroy(EDGE).unwrap();
    platform.delegate_zone().unwrap();
    let files = ["recovery", "recovery.key"].map(|it| format!("{ZONE}.{it}"));
    platform
        .restore(&[&files[0], "--identity", &files[1]])
        .unwrap();
    platform.fleet(&["resume"]).unwrap();
    platform
        .wait_for_fleet(|fleet| fleet["totals"]["hosts"] == json!(1))
        .unwrap();
    platform
        .run_on_cluster(&installation.cluster, &["plan"])
        .unwrap();
    wait::until_true("SSH to close again", || {
        platform
            .run_on_cluster(&installation.cluster, &["plan"])
            .unwrap();
        knock::is_shut(&platform.site.stranger.namespace, ssh)
    })
    .unwrap();
}
