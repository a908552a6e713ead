//! `./x test osb FILE`: schemathesis checks a broker against the OpenAPI file of the Open Service Broker specification.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use harness::broker::{Broker, PASSWORD, Verb};
use harness::tool::Tool;
use serde_json::json;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/schemathesis");

/// A broker that rejected everything would violate nothing, so these responses must occur.
const SUCCESSES: [&str; 12] = [
    "catalog.get 200",
    "serviceInstance.provision 202",
    "serviceInstance.update 200",
    "serviceInstance.update 202",
    "serviceInstance.deprovision 202",
    "serviceInstance.get 200",
    "serviceInstance.lastOperation.get 200",
    "serviceBinding.binding 200",
    "serviceBinding.binding 201",
    "serviceBinding.unbinding 200",
    "serviceBinding.get 200",
    "serviceBinding.lastOperation.get 200",
];

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [schemathesis, document] = &arguments[..] else {
        bail!("usage: osb-check SCHEMATHESIS FILE");
    };
    let broker = Broker::start(json!({"quota": {"clusters": 1000, "hosts": 5000}}));
    let (api, directory) = (broker.client(), broker.directory());
    // The world learns only of the deletes that its own client sends.
    broker.world.state().allows_data_loss = true;
    // osb_hooks.py knows these IDs.
    for id in ["stable", "updated", "deleted"] {
        api.create(id, "clustered");
    }
    for binding in ["stable", "deleted"] {
        api.create_binding("stable", binding);
    }
    fs::write(directory.join("ca.pem"), broker.ca.pem())?;
    let exceptions = fs::read_to_string(format!("{DIRECTORY}/osb-exceptions.txt"))?;
    let checks = exceptions
        .lines()
        .filter_map(|it| it.strip_prefix("check "));
    let checks: Vec<_> = checks.filter_map(|it| it.split(' ').next()).collect();
    let output = Tool::new(schemathesis)
        .args(["run", document, "--tls-verify", "ca.pem"])
        .args(["--url", &format!("https://{}", broker.address())])
        .args(["--auth", &format!("platform:{PASSWORD}")])
        .args(["--header", "X-Broker-API-Version: 2.17"])
        .args(["--checks", "all", "--exclude-checks", &checks.join(",")])
        .args(["--max-examples", "50", "--seed", "1"])
        .args(["--continue-on-failure", "--no-color", "--workers", "1"])
        .environment("SCHEMATHESIS_HOOKS", "osb_hooks")
        .environment("PYTHONPATH", DIRECTORY)
        .environment("PYTHONDONTWRITEBYTECODE", "1")
        .environment("HOME", &directory.to_string_lossy())
        .folder(directory)
        .patience(Duration::from_secs(15 * 60))
        .run()?;
    println!("{}{}", output.stdout, output.stderr);
    let responses = fs::read_to_string(directory.join("responses"))?;
    let mut counts = BTreeMap::<&str, usize>::new();
    for response in responses.lines() {
        *counts.entry(response).or_default() += 1;
    }
    for (response, count) in &counts {
        println!("{count:6} {response}");
    }
    ensure!(output.status.success(), "schemathesis found a violation");
    for success in SUCCESSES {
        ensure!(counts.contains_key(success), "no response was `{success}`");
    }
    let destroyed = broker.world.state().count(Verb::Destroy, "");
    ensure!(destroyed > 0, "no delete reached the hosts");
    Ok(())
}
