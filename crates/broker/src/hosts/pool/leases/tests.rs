use config::plans::Size::{Large, Medium, Small};
use config::roles::Role;

use super::*;

fn host(name: &str, address: u8, size: Size) -> PoolHost {
    PoolHost {
        name: name.to_owned(),
        address: [10, 0, 0, address].into(),
        size,
        zone: None,
        ssh: Ssh::default(),
        host_key: None,
    }
}

fn pool(hosts: &[PoolHost]) -> Leases {
    let mut leases = Leases::default();
    leases.reconcile(hosts);
    leases
}

fn request(key: &str, size: Size) -> Acquire {
    Acquire {
        masters: None,
        disk: None,
        tenant_limit: None,
        zones: Vec::new(),
        reserved_addresses: Vec::new(),
        cloud_config: None,
        cluster: "k1".to_owned(),
        key: key.to_owned(),
        tenant: "acme".to_owned(),
        role: Role::Worker,
        size,
    }
}

fn acquire(leases: &mut Leases, key: &str, size: Size) -> Option<String> {
    let record = leases.acquire(&request(key, size), false).ok()?;
    Some(record.name.clone())
}

/// A pool whose only host, `a` at address 1, is leased with the key `k`.
fn leased() -> Leases {
    let mut leases = pool(&[host("a", 1, Medium)]);
    acquire(&mut leases, "k", Small).unwrap();
    leases
}

#[test]
fn the_smallest_fitting_host_is_leased_once() {
    let mut leases = pool(&[
        host("a", 1, Large),
        host("b", 2, Small),
        host("c", 3, Medium),
    ]);
    for (key, expected) in [
        ("k", Some("c")),
        ("k", Some("c")),
        ("l", Some("a")),
        ("m", None),
    ] {
        assert_eq!(acquire(&mut leases, key, Medium).as_deref(), expected);
    }
    assert_eq!((leases.list("k1").len(), leases.list("k").len()), (2, 0));
}

#[test]
fn with_a_resize_hook_the_largest_host_is_taken_if_none_fits() {
    let mut leases = pool(&[host("a", 1, Small), host("b", 2, Medium)]);
    let record = leases.acquire(&request("k", Large), true).unwrap();
    assert_eq!(record.name, "b");
}

#[test]
fn the_advertised_sizes_are_those_that_resize_accepts() {
    for can_resize in [false, true] {
        for size in Size::ALL {
            let record = &mut leased().0[0];
            let is_advertised = record.host(can_resize).sizes.unwrap().contains(&size);
            assert_eq!(is_advertised, can_resize || size != Large);
            assert_eq!(record.begin_resize(size, can_resize).is_ok(), is_advertised);
        }
    }
}

#[test]
fn after_an_unfinished_resize_even_the_old_size_needs_the_hook() {
    let record = &mut leased().0[0];
    assert_eq!(record.begin_resize(Medium, true), Ok(false));
    assert_eq!(record.begin_resize(Small, true), Ok(true));
    assert_eq!(record.begin_resize(Medium, true), Ok(true));
}

#[test]
fn an_interrupted_reimage_is_retried_once_and_never_concurrently() {
    let mut leases = leased();
    for (is_busy, runs) in [(false, true), (true, false), (false, true), (false, false)] {
        assert_eq!(leases.0[0].release(true, is_busy), runs);
        assert_eq!(acquire(&mut leases, "l", Small), None);
    }
}

#[test]
fn a_host_is_quarantined_if_its_hook_cannot_run() {
    for (can_reimage, is_busy, is_listed) in [
        (false, false, true),
        (true, true, true),
        (true, false, false),
    ] {
        let record = &mut leased().0[0];
        record.is_listed = is_listed;
        assert!(!record.release(can_reimage, is_busy));
        assert!(matches!(record.state, State::Quarantined { .. }));
    }
}

#[test]
fn only_the_cluster_key_and_id_of_a_lease_reach_its_host() {
    let mut leases = leased();
    assert!(leases.held("k1", "k", "a").is_some());
    for (cluster, key, id) in [("k2", "k", "a"), ("k1", "l", "a"), ("k1", "k", "b")] {
        assert!(leases.held(cluster, key, id).is_none());
    }
}

#[test]
fn a_used_host_is_not_free_under_another_name_or_address() {
    for (name, address) in [("b", 1), ("a", 2), ("b", 2)] {
        let (mut leases, edited) = (leased(), [host(name, address, Small)]);
        // Removed first, and added later.
        leases.reconcile(&[]);
        leases.reconcile(&edited);
        assert_eq!(acquire(&mut leases, "l", Small), None);
        assert_eq!(acquire(&mut leases, "k", Small).as_deref(), Some("a"));
        assert!(leases.mark_clean("a", None).is_err());

        let record = leases.held("k1", "k", "a").unwrap();
        assert!(record.begin_resize(Large, true).is_err());
        assert!(!record.release(true, false));
        assert!(record.begin_reimage().is_err());
        leases.reconcile(&edited);
        assert_eq!(acquire(&mut leases, "l", Small), None);

        leases.mark_clean("a", None).unwrap();
        leases.reconcile(&edited);
        assert_eq!(acquire(&mut leases, "l", Small).as_deref(), Some(name));
    }
}

#[test]
fn a_used_host_is_not_free_under_a_name_that_it_had_before() {
    let mut leases = pool(&[host("a", 1, Small)]);
    leases.reconcile(&[host("b", 2, Small)]);
    assert_eq!(acquire(&mut leases, "k", Small).as_deref(), Some("b"));
    leases.reconcile(&[host("a", 1, Small)]);
    assert_eq!(acquire(&mut leases, "l", Small), None);
}

#[test]
fn a_missing_host_holds_back_only_new_ones() {
    let mut leases = pool(&[host("a", 1, Small), host("b", 2, Small)]);
    acquire(&mut leases, "k", Small).unwrap();
    leases.reconcile(&[
        host("b", 2, Small),
        host("c", 1, Small),
        host("d", 4, Small),
    ]);
    assert_eq!(acquire(&mut leases, "l", Small).as_deref(), Some("b"));
    assert!(leases.mark_clean("c", None).is_err(), "the address of a");
    leases.mark_clean("d", None).unwrap();
    assert_eq!(acquire(&mut leases, "m", Small).as_deref(), Some("d"));
}

#[test]
fn what_hooks_changed_holds_until_the_file_changes() {
    let (mut leases, mut entry) = (leased(), host("a", 1, Medium));
    let known = |it: &Leases| (it.0[0].size.unwrap(), it.0[0].host_key.clone().unwrap());
    leases.0[0].size = Some(Large);
    leases.0[0].release(true, false);
    leases.0[0]
        .finish_reimage(Ok(Some("printed".to_owned())))
        .unwrap();
    leases.reconcile(&[]);
    leases.reconcile(std::slice::from_ref(&entry));
    assert_eq!(known(&leases), (Large, "printed".to_owned()));
    (entry.size, entry.host_key) = (Small, Some("edited".to_owned()));
    leases.reconcile(&[entry]);
    assert_eq!(known(&leases), (Small, "edited".to_owned()));
}

#[test]
fn a_host_key_that_a_tenant_has_had_is_never_leased_again() {
    let key = |it: &str| Some(format!("ssh-ed25519 AAAA{it}"));
    // b is a clone of a, and its key is only in known_hosts.
    let mut leases = pool(&[
        PoolHost {
            host_key: key("old"),
            ..host("a", 1, Small)
        },
        host("b", 2, Small),
    ]);
    leases.look_up_keys(&KnownHosts::parse("10.0.0.2 ssh-ed25519 AAAAold"));
    assert_eq!(acquire(&mut leases, "k", Small).as_deref(), Some("a"));
    assert_eq!(acquire(&mut leases, "l", Small), None);

    let used = leases.used("a").unwrap();
    assert!(used.release(true, false));
    for printed in [None, key("old")] {
        assert!(used.finish_reimage(Ok(printed)).is_err());
        used.begin_reimage().unwrap();
    }
    leases.mark_clean("a", None).unwrap();
    assert_eq!(Vec::from_iter(leases.compromised().into_keys()), ["a", "b"]);

    leases.mark_clean("a", key("new")).unwrap();
    leases.look_up_keys(&KnownHosts::parse("10.0.0.2 ssh-ed25519 AAAAother"));
    assert!(
        ["l", "m"]
            .iter()
            .all(|it| acquire(&mut leases, it, Small).is_some())
    );
}

#[test]
fn a_hook_on_another_machine_counts_as_running_until_its_timeout() {
    let mut leases = leased();
    leases.0[0].hook = Some(RunningHook {
        machine: "edge-1".to_owned(),
        until: 100,
    });
    let count = |machine, now| leases.hooks_elsewhere(machine, now).len();
    assert_eq!(
        [
            count("edge-2", 99),
            count("edge-2", 100),
            count("edge-1", 99)
        ],
        [1, 0, 0]
    );
}

#[test]
fn a_used_host_counts_against_its_last_tenant_until_it_is_clean() {
    for (condition, is_charged) in [
        (Condition::Used, true),
        (Condition::Unfit, false),
        (Condition::Unused, false),
    ] {
        let mut leases = pool(&[
            host("a", 1, Small),
            host("b", 2, Small),
            host("c", 3, Small),
        ]);
        let limited = |key, tenant: &str| Acquire {
            tenant: tenant.to_owned(),
            tenant_limit: Some(1),
            ..request(key, Small)
        };
        let record = leases.acquire(&limited("k", "acme"), false).unwrap();
        let release = Release {
            cluster: "k1".to_owned(),
            key: "k".to_owned(),
            id: "a".to_owned(),
            condition,
            location: None,
            reason: None,
        };
        record.release_if_unused(&release, false);
        record.release(false, false);
        let refusal = leases.acquire(&limited("l", "acme"), false).err();
        assert_eq!(
            matches!(refusal, Some(PoolError::OverQuota(_))),
            is_charged,
            "{condition:?}"
        );
        leases.acquire(&limited("m", "globex"), false).unwrap();
        if is_charged {
            leases.mark_clean("a", None).unwrap();
            leases.acquire(&limited("l", "acme"), false).unwrap();
        }
    }
}

#[test]
fn a_host_comes_from_the_first_zone_that_has_one_that_fits() {
    let in_zone = |zone: &str, host| PoolHost {
        zone: Some(zone.to_owned()),
        ..host
    };
    let mut leases = pool(&[
        host("anywhere", 1, Medium),
        in_zone("a", host("too-small", 2, Small)),
        in_zone("b", host("large", 3, Large)),
        in_zone("c", host("medium", 4, Medium)),
    ]);
    assert_eq!(leases.zones(), ["a", "b", "c"]);
    for expected in ["large", "medium", "anywhere"] {
        let request = Acquire {
            zones: ["a", "b", "c"].map(str::to_owned).into(),
            ..request(expected, Medium)
        };
        assert_eq!(leases.acquire(&request, false).unwrap().name, expected);
    }
    assert_eq!(leases.zones(), ["a"]);
}
