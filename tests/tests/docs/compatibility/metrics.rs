//! Compares the names, types and labels of the metrics.

use serde_json::{Value, json};

use super::{assert_compatible, fields, items};
use crate::manual::sources;
use crate::references::metrics::expositions;
use crate::wording::source_below;

#[test]
fn released_metrics_keep_their_types_and_labels() {
    let crates = [
        "router",
        "registry",
        "registrar",
        "nodeguard",
        "provisioner",
        "broker",
    ];
    let source = crates.map(|name| source_below(&sources(name))).concat();
    let current = describe(&expositions(), &source);
    assert_compatible(
        "metrics",
        || current.clone(),
        |released| breaks(released, &current),
    );
}

/// The type and the labels of each metric. An idle program has no sample of many, so their labels are read from the source.
fn describe(exposition: &str, source: &str) -> Value {
    let mut metrics = json!({});
    for family in exposition.split("# TYPE ").skip(1) {
        let mut lines = family.lines();
        let (name, kind) = lines.next().unwrap().split_once(' ').unwrap();
        let labels = match lines.next().filter(|line| line.starts_with(name)) {
            Some(sample) => labels_in_braces(sample, "=\""),
            None => declared_labels(name, source),
        };
        metrics[name] = json!({"type": kind, "labels": labels});
    }
    metrics
}

fn declared_labels<'a>(name: &str, source: &'a str) -> Vec<&'a str> {
    if let Some(start) = source.find(&format!("\n{name}{{")) {
        return labels_in_braces(source[start..].split(" = ").next().unwrap(), ": ");
    }
    // Without `write_metrics!`, the name is a string literal that is followed by an array of label pairs.
    let Some((_, rest)) = source.split_once(&format!("\n\"{name}\",\n")) else {
        return Vec::new();
    };
    let pairs = rest[rest.find("[(\"").unwrap()..].lines().next().unwrap();
    pairs.split('"').skip(1).step_by(2).collect()
}

fn labels_in_braces<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    let pairs = text.split(['{', ',']).skip(1);
    pairs
        .filter_map(|pair| Some(pair.split_once(separator)?.0.trim()))
        .collect()
}

fn breaks(released: &Value, current: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (name, old) in fields(released) {
        let Some(new) = current.get(name) else {
            found.push(format!("{name} was removed"));
            continue;
        };
        if old["type"] != new["type"] {
            found.push(format!("{name} now has the type {}", new["type"]));
        }
        let lost = items(&old["labels"])
            .iter()
            .filter(|label| !items(&new["labels"]).contains(label));
        found.extend(lost.map(|label| format!("{name} has lost the label {label}")));
    }
    found
}

#[test]
fn only_a_lost_metric_type_or_label_is_reported() {
    let old = describe("# TYPE up gauge\nup{host=\"a\",port=\"1\"} 1\n", "");
    let idle = "# TYPE up gauge\n# TYPE added gauge\n";
    for (exposition, source, expected) in [
        (idle, "\nup{host: a, zone: b, port: c} = 1;", ""),
        (idle, "\n\"up\",\n&[(\"host\", a), (\"port\", b)],", ""),
        (idle, "\nup{host: a} = 1;", "up has lost the label \"port\""),
        (
            "# TYPE up gauge\nup{port=\"1\"} 1\n",
            "",
            "up has lost the label \"host\"",
        ),
        (
            "# TYPE up counter\n",
            "\nup{host: a, port: b} = 1;",
            "up now has the type \"counter\"",
        ),
        ("# TYPE renamed gauge\n", "", "up was removed"),
    ] {
        assert_eq!(
            breaks(&old, &describe(exposition, source)).concat(),
            expected
        );
    }
}
