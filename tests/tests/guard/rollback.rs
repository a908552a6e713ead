//! A change that can cut SSH access is rolled back unless it is confirmed.

use harness::wait;
use nodeguard::status::Confirmation::{self, Confirmed, Pending, RolledBack};
use nodeguard::status::Health;

use crate::site::Site;

const OPERATOR: &str = "ssh: {from: [10.77.0.4]}, confirm_within: 1h";

fn lockout(timeout: &str) -> String {
    format!("ssh: {{from: [10.77.0.99]}}, confirm_within: {timeout}")
}

fn state(site: &Site) -> Confirmation {
    site.guard.status().unwrap().inbound.unwrap().confirmation
}

fn succeeds(site: &Site, arguments: &[&str]) -> bool {
    site.guard.run(arguments).unwrap().status.success()
}

#[test]
fn a_lockout_is_rolled_back_even_if_the_daemon_is_killed() {
    let mut site = Site::new("master");
    site.apply(OPERATOR, "");
    assert_eq!(state(&site), Pending);
    assert!(succeeds(&site, &["confirm"]) && succeeds(&site, &["confirm"]));

    site.apply(&lockout("2s"), "");
    site.guard.kill();
    site.guard.start().unwrap();
    wait::until_true("the rollback", || state(&site) == RolledBack).unwrap();
    assert!(site.admits(&site.operator, 22) && !site.admits(&site.neighbour, 22));
    assert_eq!(site.guard.status().unwrap().health, Health::Degraded);
    assert!(!succeeds(&site, &["confirm"]));

    // The rest of the files still applies.
    site.guard.files.peers.pop();
    site.apply(&lockout("1h"), "");
    assert!(!site.admits(&site.peer, 2379));
    assert_eq!(state(&site), RolledBack);

    assert!(succeeds(&site, &["reload", "--retry"]));
    site.guard.kill();
    site.guard.start().unwrap();
    assert_eq!(state(&site), Pending);
    assert!(!site.admits(&site.operator, 22));
}

#[test]
fn a_reboot_returns_to_audit_mode_if_nothing_was_confirmed() {
    let mut site = Site::new("worker");
    site.apply(OPERATOR, "");
    site.apply(&lockout("1h"), "");
    assert!(!site.admits(&site.operator, 22));
    site.guard.teardown().unwrap();
    harness::folder::remove(site.guard.runtime()).unwrap();
    assert!(succeeds(&site, &["boot"]));
    assert!(site.admits(&site.neighbour, 22) && !site.admits(&site.neighbour, 10250));
    site.guard.start().unwrap();
    assert_eq!(state(&site), RolledBack);
}

#[test]
fn only_changes_that_can_cut_ssh_need_confirmation() {
    let mut site = Site::new("worker");
    for (fields, expected) in [
        ("mode: audit, ssh: {from: [10.77.0.4]}", Confirmed),
        ("ssh: {from: [10.77.0.4]}", Pending),
        ("ssh: {from: [10.77.0.0/24], ports: [22, 2222]}", Confirmed),
        ("ssh: {from: [10.77.0.0/24]}", Pending),
        ("ssh: {from: [10.77.0.0/25]}", Pending),
        ("router_ports: []", Confirmed),
    ] {
        site.apply(&format!("confirm_within: 1h, {fields}"), "");
        assert_eq!(state(&site), expected, "{fields}");
        assert!(succeeds(&site, &["confirm"]));
    }
}
