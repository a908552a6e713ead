//! Lists of operations that share a cluster with one master and two workers. Each module is a scenario of its own. Needs root.

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;

use crate::operations::{Operation, SharedCluster};

const OPEN_SHOP: (&str, Operation) = ("the shop opens", SharedCluster::open_shop);
const VERIFY: (&str, Operation) = ("new pods are verified", SharedCluster::verify);

fn run(label: &str, bundle: &Bundle, settings: &[&str], operations: &[(&str, Operation)]) {
    let site = SharedCluster::boot(label, bundle);
    SharedCluster::create(site, settings).run(&mut Checks::default(), operations);
}

mod ingress {
    use super::*;
    use crate::operations::{admission, gateway, network_policy};

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        OPEN_SHOP,
        ("NetworkPolicies hold through outages", network_policy::hold_through_outages),
        ("routes are served beside Ingresses", gateway::serve_routes),
        ("objects work, or kubectl says why not", admission::create_objects),
        VERIFY,
        ("NetworkPolicies are switched off", network_policy::switch_off),
    ];

    #[test]
    fn policies_routes_and_ingresses_have_their_effect() {
        let bundle = Bundle::with_gateway().unwrap();
        let settings = [network_policy::SETTINGS, gateway::SETTINGS];
        run("ingress", &bundle, &settings, OPERATIONS);
    }
}

mod encryption {
    use super::*;
    use crate::operations::{isolation, mutual_tls};

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        OPEN_SHOP,
        ("mutual TLS is switched on", mutual_tls::switch_on),
        ("peer lists survive mistakes and faults", isolation::keep_peer_lists),
        ("tunnels are switched and repaired", isolation::switch_and_repair_tunnels),
        ("mutual TLS survives changes", mutual_tls::survive_changes),
        VERIFY,
        ("mutual TLS is switched off", mutual_tls::switch_off),
    ];

    #[test]
    fn mutual_tls_peer_lists_and_tunnels_survive_changes_mistakes_and_faults() {
        let bundle = Bundle::current().unwrap();
        let site = SharedCluster::boot("encryption", &bundle);
        let firewall = isolation::prepare(&site);
        let bare_worker = site.traces("w1").unwrap();
        let mut cluster = SharedCluster::create(site, &[mutual_tls::SETTINGS, &firewall]);
        let mut checks = Checks::default();
        cluster.run(&mut checks, OPERATIONS);
        crate::provision(&cluster.site, "reset w1 --yes", 0);
        cluster.site.is_as_before("w1", &bare_worker).unwrap();
    }
}

mod repairs {
    use super::*;
    use crate::operations::{certificates, patches, repairs};

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        ("keys and expired certificates are replaced", certificates::replace),
        OPEN_SHOP,
        ("a broken runtime stops at one worker", patches::stop_a_broken_runtime_and_run_a_fix),
        ("what a tenant breaks is repaired", repairs::name_and_repair),
        VERIFY,
        ("a worker leaves", repairs::only_the_operator_says_which_host_is_reset),
    ];

    #[test]
    fn certificates_runtimes_and_deleted_objects_are_repaired() {
        let bundle = Bundle::current().unwrap();
        let settings = [patches::SETTINGS, repairs::SETTINGS];
        run("repairs", &bundle, &settings, OPERATIONS);
    }
}

mod addons {
    use super::*;
    use crate::operations::{addons, verify};

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        OPEN_SHOP,
        ("the mesh survives a drain, and is removed", addons::use_and_remove_the_mesh),
        ("the pod network survives a reboot", addons::the_pod_network_survives_a_reboot_and_is_repaired),
        ("a worker dies", addons::a_dead_worker_costs_at_most_one_request),
        ("verify names the dead worker, which returns", verify::name_a_dead_worker),
        ("verify names every other fault", verify::name_every_fault),
    ];

    #[test]
    fn an_application_survives_faults_and_verify_names_them() {
        let bundle = Bundle::current().unwrap();
        let settings = [addons::SETTINGS, verify::SETTINGS];
        run("addons", &bundle, &settings, OPERATIONS);
    }
}

mod changes {
    use harness::cluster::parts::{Kubernetes, Release};

    use super::*;
    use crate::operations::{changes, volumes};

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        OPEN_SHOP,
        ("Kubernetes and etcd are upgraded", changes::upgrade),
        ("a worker is resized", changes::resize),
        ("hosts get new addresses", changes::move_to_new_addresses),
        ("static volumes are restored and moved", volumes::restore_and_move_static_volumes),
        VERIFY,
        ("a static volume is deleted", volumes::delete_a_static_volume),
    ];

    #[test]
    fn versions_sizes_addresses_and_hosts_change_and_static_volumes_keep_their_data() {
        let previous = Bundle::of(Kubernetes::Previous, Release::Stable).unwrap();
        // It keeps other processes from replacing the bundle that `changes::upgrade` switches to.
        let _current = Bundle::current().unwrap();
        let site = SharedCluster::boot("changes", &previous);
        changes::create_with_an_old_etcd(site).run(&mut Checks::default(), OPERATIONS);
    }
}

mod volumes {
    use super::*;
    use crate::operations::{snapshots, volumes};

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        ("claims are provisioned, backed up and restored", volumes::provision_back_up_and_restore),
        ("a database is restored twenty times", snapshots::restore_a_database_twenty_times),
        VERIFY,
    ];

    #[test]
    fn claims_are_provisioned_backed_up_and_restored() {
        let bundle = Bundle::current().unwrap();
        run("volumes", &bundle, &[volumes::SETTINGS], OPERATIONS);
    }
}

mod restores {
    use super::*;
    use crate::operations::{points, restores, retention, snapshots};

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        ("volumes are retained, and claims wait for protection", retention::retain_and_protect),
        ("restores are undone, and a disk fills up", restores::undo_name_and_crowd),
        ("a restore point has the whole cluster", points::restore_objects_and_volumes),
        VERIFY,
    ];

    #[test]
    fn neither_a_restore_nor_a_full_disk_loses_data() {
        let bundle = Bundle::current().unwrap();
        run("restores", &bundle, &[snapshots::SETTINGS], OPERATIONS);
    }
}

mod masters {
    use super::*;
    use crate::operations::{masters, snapshots};

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        OPEN_SHOP,
        ("the only master is replaced", masters::replace_the_only_master),
        ("all hosts are replaced", masters::restore_a_claim_that_the_objects_lack),
        VERIFY,
    ];

    #[test]
    fn a_lost_master_costs_no_request_and_no_write() {
        let bundle = Bundle::current().unwrap();
        run("masters", &bundle, &[snapshots::SETTINGS], OPERATIONS);
    }
}

mod snapshots {
    use super::*;
    use crate::operations::snapshots;

    #[rustfmt::skip]
    const OPERATIONS: &[(&str, Operation)] = &[
        ("volumes are filled, damaged and moved", snapshots::fill_damage_and_move),
        VERIFY,
    ];

    #[test]
    fn volumes_keep_working_and_keep_being_backed_up() {
        let bundle = Bundle::current().unwrap();
        run("snapshots", &bundle, &[snapshots::SETTINGS], OPERATIONS);
    }
}
