//! The alert rules and the dashboard's queries, checked by Prometheus's `promtool`.

use std::path::Path;

use harness::folder::{self, Folder};
use harness::tool::Tool;
use serde_json::{Value, json};

fn promtool(arguments: [&str; 2], file: &Path) {
    let program = std::env::var("GATEHOUSE_PROMTOOL").expect("run `./x test long monitoring`");
    let tool = Tool::new(&program).args(arguments).args([file]);
    let output = tool.run().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_alert_rules_are_valid_and_fire_when_they_should() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    promtool(
        ["check", "rules"],
        &tests.join("../docs/monitoring/alerts.yaml"),
    );
    promtool(
        ["test", "rules"],
        &tests.join("tests/long/alerts_test.yaml"),
    );
}

#[test]
fn the_dashboards_queries_are_valid() {
    let dashboard = include_str!("../../../docs/monitoring/dashboard.json");
    let dashboard: Value =
        serde_json::from_str(&dashboard.replace("$__rate_interval", "1m")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let rule = |(index, target): (usize, &Value)| json!({"record": format!("query{index}"), "expr": target["expr"]});
    let rules: Vec<Value> = targets.enumerate().map(rule).collect();
    assert!(rules.len() > 20);
    let directory = Folder::new("dashboard").unwrap();
    let file = directory.path().join("rules.json");
    let groups = json!({"groups": [{"name": "dashboard", "rules": rules}]});
    folder::write(&file, groups.to_string()).unwrap();
    promtool(["check", "rules"], &file);
}
