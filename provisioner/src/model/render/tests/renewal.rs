//! What the hosts are told to renew.

use agent::renewal::{SETTINGS, Settings};

use super::*;

fn settings(components: &[Component]) -> Option<Settings> {
    let mut files = components.iter().flat_map(|it| &it.files);
    match &files.find(|it| it.path == SETTINGS)?.content {
        Content::Text(text) => serde_json::from_str(text).ok(),
        _ => None,
    }
}

fn certificates(components: &[Component]) -> Vec<Certificate> {
    Vec::from_iter(components.iter().flat_map(|it| it.certificates.clone()))
}

#[test]
fn every_certificate_is_renewed_and_a_worker_gets_only_its_own() {
    for mut cluster in Cluster::all() {
        (cluster.stack.load_balancers, cluster.stack.copies_backups) = (true, true);
        let restic = ("restic".to_owned(), "1".to_owned());
        cluster.stack.versions.extend([restic]);
        let hosts = cluster.hosts();
        let workers = hosts.iter().filter(|(role, ..)| !role.is_master());
        let workers = Vec::from_iter(workers.map(|(_, host, it)| (host.address, certificates(it))));
        for (role, _, components) in &hosts {
            let settings = settings(components).unwrap();
            let own = settings
                .consumers
                .into_iter()
                .flat_map(|it| it.certificates);
            // The comparison includes the owners, which the renewal takes to be root.
            assert_eq!(Vec::from_iter(own), certificates(components));
            let listed = settings.cluster.map(|it| {
                Vec::from_iter((it.workers.into_iter()).map(|it| (it.server.ip(), it.certificates)))
            });
            assert_eq!(listed.as_ref(), role.is_master().then_some(&workers));
        }
    }
}

#[test]
fn an_older_bundle_gets_no_renewal() {
    let mut cluster = Cluster::new(CLUSTERED, 36, None);
    cluster.stack.release = agent::release::GatehouseRelease::Previous;
    for (_, _, components) in cluster.hosts() {
        assert_eq!(settings(&components), None);
    }
}
