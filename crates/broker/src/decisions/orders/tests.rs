use config::broker::WindowChoice;
use config::plans::Size;

use super::*;
use crate::fixtures::{self, MONDAY, order, plans, release};
use crate::model::record::{Backup, OperationState};

fn scale(workers: usize) -> Change {
    let mut change = Change::default();
    change.parameters.workers = Some(workers);
    change
}

fn deleted() -> Cluster {
    let mut cluster = fixtures::running();
    cluster.slots.clear();
    cluster.phase = Phase::Deleted;
    cluster.purge_at = Some(MONDAY + 1);
    cluster.backups.push(Backup {
        file: "1.backup".to_owned(),
        taken: MONDAY,
        release: release("1.33.0"),
        bytes: 1,
        keys: vec!["key".to_owned()],
        has_volumes: false,
        is_expired: false,
    });
    cluster
}

#[test]
fn only_the_same_order_is_a_repeat() {
    let cluster = fixtures::running();
    assert_eq!(check_repeat(&cluster, &order()), Ok(()));
    let others: [fn(&mut Order); 3] = [
        |it| it.plan_id = "single".to_owned(),
        |it| it.tenant = "globex".to_owned(),
        |it| it.parameters.workers = Some(3),
    ];
    for change in others {
        let mut other = order();
        change(&mut other);
        assert!(matches!(
            check_repeat(&cluster, &other),
            Err(Rejection::Conflict(_))
        ));
    }
    assert!(matches!(
        check_repeat(&deleted(), &order()),
        Err(Rejection::Conflict(_))
    ));
}

#[test]
fn a_repeated_update_is_one_operation_and_another_is_busy() {
    let mut cluster = fixtures::running();
    update(&mut cluster, &scale(3), &plans(), MONDAY).unwrap();
    let first = cluster.clone();
    update(&mut cluster, &scale(3), &plans(), MONDAY).unwrap();
    assert_eq!(cluster, first);
    assert_eq!(
        update(&mut cluster, &scale(4), &plans(), MONDAY),
        Err(Rejection::Busy)
    );
}

#[test]
fn a_new_window_changes_no_host_even_if_the_plans_defaults_have_changed() {
    let (mut cluster, mut plans, mut change) = (fixtures::running(), plans(), Change::default());
    (plans.plans[1].workers, plans.plans[1].masters) = (4, 1);
    change.parameters.maintenance_window = WindowChoice::parse("01:00-02:00").ok();
    update(&mut cluster, &change, &plans, MONDAY).unwrap();
    assert!(!cluster.operation.is_in_progress());
    assert_eq!(cluster.shape.parameters, change.parameters);
}

#[test]
fn a_cluster_of_a_withdrawn_plan_can_still_be_upgraded() {
    let (mut cluster, mut plans) = (fixtures::running(), plans());
    plans.plans.pop();
    plans.releases.push(release("1.35.0"));
    let change = Change {
        upgrades: true,
        ..Change::default()
    };
    update(&mut cluster, &change, &plans, MONDAY).unwrap();
    assert_eq!(cluster.target_release, Some(release("1.35.0")));
}

#[test]
fn impossible_updates_are_rejected_before_anything_changes() {
    let mut cluster = fixtures::running();
    cluster.slots[3].host.as_mut().unwrap().sizes = Some(vec![Size::Medium]);
    let (mut larger, mut single) = (Change::default(), Change::default());
    larger.parameters.size = Some(Size::Large);
    single.plan_id = Some("single".to_owned());
    for (change, reason) in [
        (larger, "worker-4 cannot be resized to large"),
        (single, "cannot move to the single plan"),
        (scale(6), "allows 1 to 5, not 6"),
    ] {
        let mut after = cluster.clone();
        let error = update(&mut after, &change, &plans(), MONDAY).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(after, cluster);
    }
}

#[test]
fn a_delete_replaces_a_running_operation_once() {
    let mut cluster = create(&order(), "k1".to_owned(), &plans(), MONDAY).unwrap();
    delete(&mut cluster, MONDAY);
    let first = cluster.clone();
    delete(&mut cluster, MONDAY);
    assert_eq!(cluster, first);
    assert_eq!(cluster.phase, Phase::Deleting);
    assert_eq!(cluster.history[0].state, OperationState::Failed);
}

#[test]
fn only_its_own_space_restores_a_cluster() {
    let restored = restore(Some(&deleted()), &order(), &plans(), &fixtures::at(MONDAY)).unwrap();
    assert_eq!((restored.phase, restored.purge_at), (Phase::Creating, None));
    assert_eq!(restored.release, release("1.33.0"));

    let unknown = restore(None, &order(), &plans(), &fixtures::at(MONDAY)).unwrap_err();
    let others: [fn(&mut Order); 3] = [
        |it| it.space.push('2'),
        |it| it.tenant.push('2'),
        |it| it.account.push('2'),
    ];
    for change in others {
        let mut other = order();
        change(&mut other);
        assert_eq!(
            restore(Some(&deleted()), &other, &plans(), &fixtures::at(MONDAY)),
            Err(unknown.clone())
        );
    }
    assert!(
        restore(
            Some(&fixtures::running()),
            &order(),
            &plans(),
            &fixtures::at(MONDAY)
        )
        .is_err()
    );
}

#[test]
fn a_tenant_over_its_quota_can_only_shrink() {
    let quota = Quota {
        clusters: 2,
        hosts: 6,
        disks: 0,
    };
    let allows = |usage: &[usize], before, after| check_quota(usage, before, after, quota).is_ok();
    assert!(allows(&[4], None, 2) && !allows(&[4], None, 3));
    assert!(!allows(&[1, 1], None, 1));
    assert!(allows(&[4, 1], Some(4), 5) && !allows(&[4, 1], Some(4), 6));
    assert!(allows(&[8, 8, 8], Some(8), 8));
}

#[test]
fn a_tenant_cannot_pile_up_backups_by_ordering_and_deleting() {
    let quota = Quota {
        clusters: 1,
        hosts: 6,
        disks: 0,
    };
    let allows = |usage: &[usize], before| check_quota(usage, before, 1, quota).is_ok();
    assert_eq!(deleted().usage(), Some(0));
    assert!(allows(&[0; 19], None) && !allows(&[0; 20], None));
    assert!(allows(&[0; 20], Some(0)) && !allows(&[0, 1], Some(0)));
}

#[test]
fn a_cluster_without_a_recorded_space_is_restored_by_its_instance_id_only() {
    let cluster = Cluster {
        space: None,
        ..deleted()
    };
    for (source, is_allowed) in [("1", true), ("k1", false)] {
        let mut order = order();
        order.parameters.restore = Some(source.to_owned());
        assert_eq!(
            restore(Some(&cluster), &order, &plans(), &fixtures::at(MONDAY)).is_ok(),
            is_allowed
        );
    }
}

#[test]
fn a_backup_of_an_unsupported_bundle_is_restored_onto_a_current_one() {
    let restored = |offered: &[&str], unsupported: &[&str]| {
        let releases =
            |versions: &[&str]| versions.iter().map(|it| fixtures::release(it)).collect();
        let usual = fixtures::at(MONDAY);
        let policy = crate::model::situation::Policy {
            config: usual.policy.config.clone(),
            releases: releases(offered),
            unsupported: releases(unsupported),
            settings: usual.policy.settings.clone(),
            keys: usual.policy.keys.clone(),
            retired_keys: Vec::new(),
        };
        let mut cluster = deleted();
        cluster.backups[0].release = fixtures::release("1.33.1");
        let result = undelete(&mut cluster, None, &policy.at(usual.controls, MONDAY));
        result.map_or_else(
            |it| it.to_string(),
            |()| cluster.release.version.to_string(),
        )
    };
    let all = ["1.33.1", "1.33.2", "1.33.3", "1.34.0", "1.35.0"];
    assert_eq!(restored(&all, &[]), "1.33.1");
    assert_eq!(restored(&all, &all[..1]), "1.33.3");
    assert_eq!(restored(&all, &all[..3]), "1.34.0");
    assert!(restored(&all, &all[..4]).contains("add a current bundle of Kubernetes 1.33"));
    assert_eq!(restored(&all[1..], &[]), "1.33.3");
    assert_eq!(restored(&all[3..], &[]), "1.33.1");
}

#[test]
fn a_backup_is_chosen_by_its_file_or_its_time() {
    let chosen = |wanted| {
        let mut cluster = deleted();
        let older = Backup {
            file: "0.backup".to_owned(),
            taken: MONDAY - 500,
            ..cluster.backups[0].clone()
        };
        cluster.backups.push(older);
        undelete(&mut cluster, Some(wanted), &fixtures::at(MONDAY))
            .map(|()| cluster.restore_from.unwrap())
    };
    for wanted in [
        "/backups/k1/0.backup",
        "2026-12-20",
        "2026-12-20 23:59 UTC",
        "2026-12-20T23:59:59Z",
    ] {
        assert_eq!(chosen(wanted).unwrap(), "0.backup");
    }
    assert!(
        chosen("2026-12-19")
            .unwrap_err()
            .to_string()
            .contains("choose one of 2026-12-21T")
    );
}
