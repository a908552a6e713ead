//! Each fault of a cloud by name, on one cloud.

use std::time::Instant;

use harness::checks::Checks;
use harness::hosts::namespace::Namespace;
use harness::servers::openstack::OpenStack;

use super::{faults, findings, life, placement, volumes};

macro_rules! named {
    ($($check:path),* $(,)?) => { [$((stringify!($check), $check as fn(&OpenStack))),*] };
}

/// `GATEHOUSE_CHECKS` selects the checks whose names contain one of its words.
#[test]
fn each_fault_of_a_cloud_is_survived_or_reported() {
    let cloud = OpenStack::start(&Namespace::new().unwrap()).unwrap();
    let mut checks = Checks::default();
    let selected = std::env::var("GATEHOUSE_CHECKS").unwrap_or_default();
    for (name, check) in named![
        findings::wrong_settings_are_found,
        findings::wrong_credentials_are_found,
        findings::unfit_networks_are_found,
        life::concurrent_first_orders_are_listed_across_pages,
        life::a_key_keeps_its_host_and_its_host_key,
        life::a_resize_is_confirmed_also_after_a_kill,
        life::foreign_objects_of_the_same_name_are_left_alone,
        life::keys_beyond_the_limits_of_tags_stay_apart,
        faults::expired_tokens_and_rate_limits_are_waited_out,
        faults::an_exhausted_quota_is_no_capacity,
        faults::a_full_zone_falls_back_to_the_next,
        faults::a_failed_build_is_deleted,
        faults::a_stuck_build_is_deleted,
        faults::an_unscheduled_server_is_listed_and_released,
        faults::a_lost_response_creates_no_second_server,
        faults::concurrent_calls_agree_on_one_server,
        faults::a_server_that_has_run_is_kept_in_error,
        faults::stopped_servers_are_started_and_none_is_created,
        faults::a_release_with_credentials_of_another_project_fails,
        faults::a_spare_does_not_get_the_address_of_a_lost_node,
        faults::a_server_that_the_listing_omits_is_found,
        placement::masters_get_different_hypervisors_or_are_reported,
        placement::masters_are_created_without_a_server_group_if_the_quota_has_none,
        volumes::a_flavor_without_a_disk_gets_a_boot_volume,
        volumes::a_volume_that_cannot_be_created_leaves_nothing,
        volumes::a_lost_response_leaks_no_volume,
        volumes::the_volume_of_an_unscheduled_server_is_released,
        volumes::a_volume_that_outlives_its_server_is_reported,
    ] {
        if selected.split(' ').any(|word| name.contains(word)) {
            let began = Instant::now();
            checks.run(|| check(&cloud));
            eprintln!("{:4} s: {name}", began.elapsed().as_secs());
        }
    }
}
