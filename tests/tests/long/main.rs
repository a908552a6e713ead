//! Scenarios that take minutes, one per module. `scenarios.txt` records what each one needs and when it last passed.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod addons;
mod admission;
mod boots;
mod broker;
mod broker_kills;
mod broker_master;
mod broker_upgrade;
mod broker_volumes;
mod bundle_official;
mod certificates;
mod changes;
mod checkov;
mod chromium;
mod console;
mod database;
mod day;
mod demo;
mod dns_hook;
mod docker;
mod etcd;
mod fleet_page;
mod floods;
mod gateway;
mod grows;
mod isolation;
mod killed;
mod library;
mod load_balancers;
mod maintenance;
mod migrations;
mod mixes;
mod monitoring;
mod mutants;
mod mutual_tls;
mod network_policy;
mod nft_floods;
mod official;
mod packages;
mod passthrough;
mod patches;
mod platform;
mod playground;
mod postgres;
mod pressure;
mod private_site;
mod registry_drills;
mod repairs;
mod restored;
mod schemathesis;
mod self_service;
mod simulation;
mod single;
mod snapshots;
mod status_page;
mod storm;
mod takeover;
mod tenant_pages;
mod tutorial;
mod verify;
mod volumes;
mod walkthrough;

use std::time::Duration;

use harness::cluster::provisioned::Site;

/// Runs a script on a host, and returns its output. It must succeed.
fn shell(site: &Site, host: &str, script: &str) -> String {
    site.host(host).succeed(&["sh", "-ec", script]).unwrap()
}

/// Runs the provisioner with these words, expects this exit code, and returns all its output.
#[track_caller]
fn provision(site: &Site, command: &str, code: i32) -> String {
    let output = site
        .provision(&Vec::from_iter(command.split(' ')), code)
        .unwrap();
    output.stdout + &output.stderr
}

/// Kills the provisioner as soon as it prints `text`.
fn kill_at(site: &Site, command: &str, text: &str) {
    let mut run = site
        .start_provisioner(&text[..7], &Vec::from_iter(command.split(' ')))
        .unwrap();
    harness::wait::until(text, Duration::from_secs(600), || {
        assert!(run.ended().is_none(), "{}", run.log());
        run.log().contains(text).then_some(())
    })
    .unwrap();
    run.crash();
}
