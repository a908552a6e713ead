//! The provisioner beside kubeadm: the same programs on the same machine, one tool after the other.

use std::fs;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::bench::statistics::Spread;
use harness::cluster::bundle::Bundle;
use harness::cluster::kubeadm::Kubeadm;
use harness::cluster::parts::{self, Kubernetes};
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::folder::Folder;
use harness::results;
use harness::timeline::{self, Step};
use serde_json::json;

/// How often both are measured: what kubeadm waits for takes it now more, now less.
const RUNS: usize = 5;

/// What is measured, one after the other.
const CHANGES: [&str; 3] = [
    "create 1 master and 1 worker",
    "add a worker",
    "rerun with no changes",
];

const TOOLS: [&str; 2] = ["provisioner", "kubeadm"];

/// By tool, the steps of each change.
type Run = [[Vec<Step>; 3]; 2];

fn now() -> f64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs_f64()
}

/// `apply`, and where its time goes.
fn apply(site: &Site, name: &str) -> Vec<Step> {
    let began = now();
    let mut apply = site.start_provisioner(name, &["apply", "--yes"]).unwrap();
    let log = site.home.join(format!("{name}.log"));
    let (mut steps, mut seen) = (Vec::new(), 0);
    loop {
        let ended = apply.ended();
        let (text, at) = (fs::read_to_string(&log).unwrap(), now());
        let lines: Vec<&str> = text.split_inclusive('\n').collect();
        let whole = lines.iter().filter(|it| it.ends_with('\n')).count();
        steps.extend(lines[seen..whole].iter().filter_map(|it| step(it, at)));
        seen = whole;
        if let Some(status) = ended {
            assert!(status.success(), "{text}");
            let first = steps.iter().map(|it| it.begins).fold(at, f64::min);
            let last = steps.iter().map(|it| it.ends).reduce(f64::max);
            let own = |what: &str, begins: f64, ends: f64| Step {
                host: "operator".to_owned(),
                what: what.to_owned(),
                begins,
                ends,
            };
            steps.push(own("gather facts and plan", began, first.max(began)));
            steps.extend(last.map(|last| own("gather facts again", last, at)));
            return steps;
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// `  m1      install etcd      1.2 s  ok`, read when it was written.
fn step(line: &str, at: f64) -> Option<Step> {
    let rest = line.trim().strip_suffix(" s  ok")?;
    let (rest, took) = rest.rsplit_once(' ')?;
    let (host, what) = rest.split_once(' ')?;
    let took: f64 = took.parse().ok()?;
    Some(Step {
        host: host.to_owned(),
        what: what.trim().to_owned(),
        begins: at - took,
        ends: at,
    })
}

/// How long it took until all nodes were ready, and until everything was done.
fn long(steps: &[Step]) -> [f64; 2] {
    let begin = steps.iter().map(|it| it.begins).fold(f64::MAX, f64::min);
    let done = steps.iter().map(|it| it.ends).fold(begin, f64::max);
    let waits = steps.iter().filter(|it| it.what.contains("ready"));
    // Where nothing has to be done, no node is waited for.
    let ready = waits.map(|it| it.ends).reduce(f64::max).unwrap_or(done);
    [ready - begin, done - begin]
}

fn both(bundle: &Bundle, kubeadm: &Kubeadm) -> Run {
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
    let both = [ours, [created, added, run(&["again", &master])]];
    for (tool, changes) in TOOLS.iter().zip(&both) {
        let seconds = changes.each_ref().map(|steps| long(steps)[0]);
        eprintln!("{tool}: {seconds:.1?} s");
    }
    both
}

/// The one in the middle, the least and the most.
fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let spread = Spread::of(values).unwrap();
    [spread.median, spread.least, spread.most]
}

/// Writes rows of a table and a drawing.
#[test]
fn the_same_cluster_by_kubeadm() {
    let kubernetes = Kubernetes::Current.directory().unwrap();
    let bundle = Bundle::current().unwrap();
    let version = parts::version(&kubernetes).unwrap();
    let folder = Folder::new("kubeadm").unwrap();
    let kubeadm = Kubeadm::new(folder.path(), &kubernetes).unwrap();
    let runs: Vec<Run> = (0..RUNS).map(|_| both(&bundle, &kubeadm)).collect();
    let (mut table, mut rows, mut charts) = (String::new(), Vec::new(), Vec::new());
    for (index, what) in CHANGES.into_iter().enumerate() {
        let times = runs.iter().map(|[ours, theirs]| {
            let [ready, done] = long(&ours[index]);
            [ready, done, long(&theirs[index])[1]]
        });
        let times: Vec<[f64; 3]> = times.collect();
        let seconds = [0, 1, 2].map(|column| spread(times.iter().map(|it| it[column]))[0]);
        let ratios = [0, 1].map(|column| {
            let [median, least, most] = spread(times.iter().map(|it| it[column] / it[2]));
            format!("{median:.2} ({least:.2} to {most:.2})")
        });
        let [ready, done, theirs] = seconds.map(|it| format!("{it:.1} s"));
        let [to_ready, to_done] = &ratios;
        table += &format!(
            "| {version} | {what} | {ready} | {done} | {theirs} | {to_ready} | {to_done} |\n"
        );
        rows.push(json!({"what": what, "ready, done and kubeadm in seconds": times}));
        for (tool, steps) in TOOLS.iter().zip(&runs[RUNS - 1]) {
            charts.push((format!("{what}: {tool}"), steps[index].clone()));
        }
    }
    eprint!("{table}");
    results::write("kubeadm.json", &format!("{:#}\n", json!(rows))).unwrap();
    results::write("kubeadm.md", &table).unwrap();
    results::write("provisioner-kubeadm-current.svg", &timeline::svg(&charts)).unwrap();
}
