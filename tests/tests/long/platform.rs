//! The life of a platform, as shell sessions in the playground. Each module is a scenario of its own. Needs root.

use std::time::Duration;

use harness::folder::Folder;
use harness::tool::Tool;

fn playground(spares: &[&str]) -> Tool {
    Tool::new(env!("CARGO_BIN_EXE_stage"))
        .args(["playground", "--platform"])
        .args(spares)
}

fn with_s3(spares: &[&str]) -> Tool {
    let weed = harness::cluster::parts::downloaded("seaweedfs-4.18/weed").unwrap();
    playground(spares).environment("WEED", &weed.to_string_lossy())
}

fn run(playground: Tool, session: &str) {
    let functions = include_str!("platform/functions.sh");
    let output = playground
        .input(format!(
            "set -e\n{{\n{functions}\n{session}\n}} </dev/null 2>&1\n"
        ))
        .patience(Duration::from_secs(1800))
        .run()
        .unwrap();
    eprintln!("{}{}", output.stdout, output.stderr);
    assert!(output.status.success());
}

mod changes {
    use super::*;

    #[test]
    fn growing_upgrading_and_patching_lose_no_request() {
        run(playground(&[]), include_str!("platform/changes.sh"));
    }
}

mod patches {
    use super::*;

    #[test]
    fn hosts_get_security_updates_and_reboot_by_themselves() {
        let update = include_str!("security_update.sh");
        run(
            playground(&[]).environment("SECURITY_UPDATE", update),
            include_str!("platform/patches.sh"),
        );
    }
}

mod edits {
    use super::*;

    #[test]
    fn no_edit_or_trial_restore_harms_a_tenant() {
        run(
            playground(&["spare", "e4"]),
            include_str!("platform/edits.sh"),
        );
    }
}

mod recovery {
    use super::*;

    #[test]
    fn it_survives_the_loss_of_one_edge_host_and_of_all() {
        run(
            playground(&["spare", "e4"]),
            include_str!("platform/recovery.sh"),
        );
    }
}

mod offsite {
    use super::*;

    #[test]
    fn backups_to_s3_continue_after_the_loss_of_the_leader() {
        run(with_s3(&["e4"]), include_str!("platform/offsite.sh"));
    }
}

mod production {
    use super::*;

    #[test]
    fn the_advice_for_production_works_on_a_serving_platform() {
        run(
            with_s3(&["p2", "p3", "p4", "p5", "p6"]),
            include_str!("platform/production.sh"),
        );
    }
}

mod secrets {
    use super::*;

    #[test]
    fn every_secret_is_replaced_with_a_host_down() {
        run(playground(&["spare"]), include_str!("platform/secrets.sh"));
    }
}

mod internal {
    use super::*;

    #[test]
    fn internal_hosts_hold_the_keys_and_are_restored_from_an_offsite_backup() {
        run(
            playground(&["spare", "i1", "i2"]),
            include_str!("platform/internal.sh"),
        );
    }
}

/// Runs a session whose clock starts this many days ago, with the functions of `clock.sh`.
pub(crate) fn run_with_clock(playground: Tool, days: u16, session: &str) {
    let directory = Folder::new("clock").unwrap();
    let [library, clock] =
        ["clock.so", "days"].map(|it| directory.path().join(it).display().to_string());
    Tool::new("cc")
        .args([
            "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o", &library, "-xc", "-",
        ])
        .input(include_str!("platform/clock.c"))
        .succeed()
        .unwrap();
    std::fs::write(&clock, format!("{days:+04}")).unwrap();
    run(
        playground
            .environment("LD_PRELOAD", &library)
            .environment("GATEHOUSE_CLOCK", &clock),
        &[include_str!("platform/clock.sh"), session].concat(),
    );
}

mod year {
    use super::*;

    #[test]
    fn it_serves_for_400_days_without_an_operator_and_for_400_more_during_a_pause() {
        run_with_clock(
            playground(&["spare"]),
            400,
            include_str!("platform/year.sh"),
        );
    }
}
