//! The provisioner beside kubeadm: the same programs on the same machine, one tool after the other.

use std::thread;
use std::time::{Duration, Instant};

use harness::bench::statistics::Spread;
use harness::cluster::bundle::Bundle;
use harness::cluster::kubeadm::Kubeadm;
use harness::cluster::parts::{self, Kubernetes};
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::folder::Folder;

/// How often both are measured: what kubeadm waits for takes it now more, now less.
const RUNS: usize = 5;

/// What is measured, one after the other.
const CHANGES: [&str; 3] = [
    "create 1 master and 1 worker",
    "add a worker",
    "rerun with no changes",
];

/// Seconds until all nodes are ready, until `apply` has finished, and until kubeadm has.
type Times = [f64; 3];

/// Runs `apply`, and returns the seconds until all nodes were ready, and until it had finished.
fn apply(site: &Site, name: &str) -> [f64; 2] {
    let began = Instant::now();
    let mut apply = site.start_provisioner(name, &["apply", "--yes"]).unwrap();
    let (mut ready, mut seen) = (None, 0);
    loop {
        let ended = apply.ended();
        let (log, seconds) = (apply.log(), began.elapsed().as_secs_f64());
        let waits = log
            .lines()
            .filter(|it| it.contains("ready") && it.ends_with(" s  ok"))
            .count();
        if waits > seen {
            (ready, seen) = (Some(seconds), waits);
        }
        if let Some(status) = ended {
            assert!(status.success(), "{log}");
            // A run that changes nothing waits for no node.
            return [ready.unwrap_or(seconds), seconds];
        }
        thread::sleep(Duration::from_millis(20));
    }
}

fn both(bundle: &Bundle, kubeadm: &Kubeadm) -> [Times; 3] {
    let names = ["m1", "w1", "w2", "k1", "k2", "k3"];
    let site = Site::start("kubeadm", &names, bundle.folder()).unwrap();
    let plan = |workers| ClusterPlan {
        more: "networks: {proxy: nftables}\n".to_owned(),
        ..ClusterPlan::new(1, workers)
    };
    let ours = [("create", 1), ("add", 2), ("again", 2)].map(|(name, workers)| {
        site.write_cluster(&plan(workers)).unwrap();
        apply(&site, name)
    });
    site.settled().unwrap();
    site.provision(&["destroy", "--yes"], 0).unwrap();

    let [master, first, second] = ["k1", "k2", "k3"].map(|it| site.host(it).host().v4.to_string());
    let run = |line: &[&str]| {
        let here = |tool: harness::tool::Tool| {
            tool.namespace(Some(&site.fleet.client.namespace))
                .patience(Duration::from_secs(600))
        };
        kubeadm
            .run(here, &site.home.join("ssh_config"), line)
            .unwrap()
    };
    let created = run(&["create", &master, &first]);
    let added = run(&["add", &master, &second]);
    run(&["check", &master]);
    let theirs = [created, added, run(&["again", &master])];
    [0, 1, 2].map(|change| {
        [
            ours[change][0],
            ours[change][1],
            theirs[change].as_secs_f64(),
        ]
    })
}

/// The one in the middle, the least and the most.
fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let spread = Spread::of(values).unwrap();
    [spread.median, spread.least, spread.most]
}

/// Prints the rows of the table in `docs/results/provisioner.md`.
#[test]
fn the_same_cluster_by_kubeadm() {
    let kubernetes = Kubernetes::Current.directory().unwrap();
    let bundle = Bundle::current().unwrap();
    let version = parts::version(&kubernetes).unwrap();
    let folder = Folder::new("kubeadm").unwrap();
    let kubeadm = Kubeadm::new(folder.path(), &kubernetes).unwrap();
    let runs: Vec<_> = (0..RUNS).map(|_| both(&bundle, &kubeadm)).collect();
    for (index, what) in CHANGES.into_iter().enumerate() {
        let times: Vec<Times> = runs.iter().map(|it| it[index]).collect();
        let seconds = [0, 1, 2].map(|column| spread(times.iter().map(|it| it[column]))[0]);
        let ratios = [0, 1].map(|column| {
            let [median, least, most] = spread(times.iter().map(|it| it[column] / it[2]));
            format!("{median:.2} ({least:.2} to {most:.2})")
        });
        let [ready, done, theirs] = seconds.map(|it| format!("{it:.1} s"));
        let [to_ready, to_done] = &ratios;
        eprintln!("| {version} | {what} | {ready} | {done} | {theirs} | {to_ready} | {to_done} |");
    }
}
