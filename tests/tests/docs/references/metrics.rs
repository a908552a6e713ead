//! `docs/reference/metrics.md`, from the `# HELP` and `# TYPE` lines that the programs write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Instant, SystemTime};

use nodeguard::metrics::{Numbers, render};
use router::observe::metrics::{Metrics, RegistrarMetrics, SnapshotSize};
use serde_json::json;

use crate::manual::read;

#[test]
fn every_metric_is_listed() {
    let now = Instant::now();
    let page = [
        table("Router", &router()),
        table("Registrar", &RegistrarMetrics::new(now).render(now)),
        table("Node guard", &node_guard()),
        table("Provisioner", &provisioner()),
        table("Broker", &broker()),
    ];
    super::assert_page_ends_with("docs/reference/metrics.md", &page.concat());
}

#[test]
fn alerts_and_the_dashboard_name_only_metrics_that_exist() {
    let all = expositions();
    for file in [
        "docs/monitoring/alerts.yaml",
        "docs/monitoring/dashboard.json",
    ] {
        let text = read(file);
        let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let is_metric = |word: &&str| {
            ["router_", "gatehouse_", "nodeguard_"]
                .iter()
                .any(|it| word.starts_with(it))
        };
        let names: Vec<&str> = words.filter(is_metric).collect();
        assert!(names.len() > 20, "{file}");
        for name in names {
            let declared = match name.strip_suffix("_bucket") {
                Some(histogram) => format!("# TYPE {histogram} histogram\n"),
                None => format!("# TYPE {name} "),
            };
            assert!(all.contains(&declared), "{file}: no program has {name}");
        }
    }
}

/// The metrics of all programs.
pub(crate) fn expositions() -> String {
    let now = Instant::now();
    [
        router(),
        RegistrarMetrics::new(now).render(now),
        node_guard(),
        provisioner(),
        broker(),
    ]
    .concat()
}

fn table(title: &str, exposition: &str) -> String {
    let lines = |prefix| {
        let lines = exposition.lines();
        lines.filter_map(move |it| it.strip_prefix(prefix)?.split_once(' '))
    };
    let types: BTreeMap<_, _> = lines("# TYPE ").collect();
    let rows =
        lines("# HELP ").map(|(name, help)| format!("| `{name}` | {} | {help} |\n", types[name]));
    let rows = String::from_iter(BTreeSet::from_iter(rows));
    assert!(!rows.is_empty(), "{title}");
    format!("\n## {title}\n\n| name | type | meaning |\n|---|---|---|\n{rows}")
}

/// With a certificate and etcd, without which some metrics are absent.
fn router() -> String {
    let (metrics, now) = (Metrics::new(SystemTime::now()), SystemTime::now());
    let size = SnapshotSize {
        soonest_expiry: Some(now),
        ..SnapshotSize::default()
    };
    metrics.control.reload_succeeded(now, size, 0);
    metrics.registry.follow.begin(now);
    metrics.registry.etcd.room(0, 0, false);
    metrics.render()
}

fn node_guard() -> String {
    let status = json!({
        "node": "w1", "cluster": "acme", "role": "worker", "health": "ok", "problems": [], "drops": [],
        "daemon": null, "warnings": [], "conntrack": {"entries": 0, "limit": 0},
        "policy": {"origin": "files", "applied": 0, "nodes": 1, "routers": 1, "peers": 2, "ports": []},
        "nftables": {"enforcing": true, "owned": true},
        "bpf": {"loaded": true, "devices": []},
    });
    render(&Numbers {
        status: &serde_json::from_value(status).unwrap(),
        drops: &BTreeMap::new(),
        unparsed: &[],
        lost_events: 0,
        reloads: (0, 0),
    })
}

fn broker() -> String {
    broker::admin::metrics::Numbers::default().render()
}

/// The command that writes these needs a cluster, so they are read from its source.
fn provisioner() -> String {
    let source = read("provisioner/src/cli/certs.rs");
    let (_, table) = source.split_once("const METRIC").unwrap();
    let (table, _) = table.split_once("\n);").unwrap();
    let literals: Vec<&str> = table.split('"').skip(1).step_by(2).collect();
    let header = |it: &[&str]| format!("# HELP {0} {1}\n# TYPE {0} gauge\n", it[0], it[1]);
    literals.chunks(2).map(header).collect()
}
