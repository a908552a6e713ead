//! Scenarios that take minutes, one per module. `scenarios.txt` lists what each one needs.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod backup_store;
mod boots;
mod break_in;
mod broker;
mod broker_kills;
mod broker_master;
mod broker_upgrade;
mod broker_volumes;
mod bundle_official;
mod checkov;
mod chromium;
mod cluster;
mod console;
mod database;
mod day;
mod defaults;
mod demo;
mod dns_hook;
mod docker;
mod durability;
mod first_disk;
mod fleet_page;
mod floods;
mod grows;
mod hot_plug;
mod keycloak;
mod killed;
mod large;
mod library;
mod load_balancers;
mod maintenance;
mod mixes;
mod monitoring;
mod mutants;
mod neighbours;
mod official;
mod openstack;
mod operations;
mod packages;
mod passthrough;
mod placement;
mod platform;
mod playground;
mod postgres;
mod power_cut;
mod pressure;
mod private_site;
mod registry_drills;
mod released;
mod restored;
mod schemathesis;
mod self_service;
mod simulation;
mod single;
mod standalone_year;
mod status_page;
mod storm;
mod tenant_pages;
mod tenant_week;
mod tutorial;
mod walkthrough;

use std::time::Duration;

use harness::cluster::provisioned::{Person, Site};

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

/// Runs kubectl with these words, and returns its standard output.
fn kubectl(person: &Person, line: &str) -> anyhow::Result<String> {
    person.kubectl(&Vec::from_iter(line.split(' ')))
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
