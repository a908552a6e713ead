//! Operations on a cluster with one master and two workers, by subject. The lists in `cluster.rs` run them.
//!
//! An operation finds the cluster healthy and leaves it healthy, unless its documentation says otherwise. It deletes the
//! objects that would change another operation's result. Each subject's `SETTINGS` are the lines of `cluster.yaml` that
//! its first operation starts from.

pub(crate) mod addons;
pub(crate) mod admission;
pub(crate) mod canary;
pub(crate) mod certificates;
pub(crate) mod changes;
pub(crate) mod etcd;
pub(crate) mod gateway;
pub(crate) mod isolation;
pub(crate) mod masters;
pub(crate) mod mutual_tls;
pub(crate) mod network_policy;
pub(crate) mod patches;
pub(crate) mod points;
pub(crate) mod repairs;
pub(crate) mod restores;
pub(crate) mod retention;
pub(crate) mod snapshots;
pub(crate) mod verify;
pub(crate) mod volumes;

use std::time::Instant;

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::{ClusterPlan, Person, Site};

/// The cluster's name.
pub(crate) const CLUSTER: &str = "acme-7";
pub(crate) const HOSTS: [&str; 3] = ["m1", "w1", "w2"];
pub(crate) const WORKERS: [&str; 2] = ["w1", "w2"];

pub(crate) type Operation = fn(&mut SharedCluster);

/// The cluster that a list's operations act on, one after another.
pub(crate) struct SharedCluster {
    pub(crate) site: Site,
    /// An administrator who reaches the cluster through the router.
    pub(crate) person: Person,
}

impl SharedCluster {
    /// Boots the hosts, and gives the operator `backup.key` and `backup.pub`.
    pub(crate) fn boot(label: &str, bundle: &Bundle) -> Site {
        let site = Site::start(label, &HOSTS, bundle.folder()).unwrap();
        site.make_backup_key().unwrap();
        site
    }

    /// Creates the cluster with these lines of `cluster.yaml`. Its workers get the shop's image.
    pub(crate) fn create(site: Site, settings: &[&str]) -> Self {
        let plan = ClusterPlan {
            more: settings.concat(),
            ..ClusterPlan::new(1, WORKERS.len())
        };
        site.write_cluster(&plan).unwrap();
        Self::create_from_file(site)
    }

    /// Creates the cluster from the site's `cluster.yaml`.
    fn create_from_file(site: Site) -> Self {
        site.apply().unwrap();
        site.load_shop(&WORKERS).unwrap();
        let person = site.person(CLUSTER, Release::Newer).unwrap();
        Self { site, person }
    }

    /// Runs the operations in order. A failure does not stop the list, and fails the test at its end.
    pub(crate) fn run(&mut self, checks: &mut Checks, operations: &[(&str, Operation)]) {
        for (name, operation) in operations {
            eprintln!("== {name}");
            let began = Instant::now();
            checks.run(|| operation(self));
            eprintln!("== {name}: {:.0?}", began.elapsed());
        }
    }

    /// Deploys the application whose visitors must not notice the later operations.
    pub(crate) fn open_shop(&mut self) {
        self.person.deploy_shop(CLUSTER).unwrap();
        self.site.settled().unwrap();
    }

    /// Checks new pods with `provisioner verify`.
    pub(crate) fn verify(&mut self) {
        self.site.verify().unwrap();
    }
}

/// Runs kubectl with these words on the master, and returns its standard output. It must succeed.
fn kubectl(site: &Site, line: &str) -> String {
    site.kubectl("m1", &Vec::from_iter(line.split(' ')))
        .unwrap()
}
