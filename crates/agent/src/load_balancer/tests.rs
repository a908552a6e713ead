//! Tests how the controller reads Services and Nodes, and what it writes to a scripted API server.

use std::collections::BTreeSet;

use config::route::HostMatch;
use k8s_openapi::api::core::v1 as upstream;

use super::services::{FINALIZER, PUBLIC_PORTS, WorkerAddresses};
use super::*;
use crate::kube_api::scripted::{ScriptedApi, ScriptedReply, damaged, decoded, listed, stored};

fn service(public_port: u16) -> Value {
    stored(json!({
        "metadata": {"namespace": "shop", "name": "db", "annotations": {PUBLIC_PORTS: format!("5432={public_port}")}, "finalizers": ["other"]},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 5432, "nodePort": 30001, "protocol": "TCP"}]},
    }))
}

async fn writes(service: &Value) -> Vec<(String, Value)> {
    let api = ScriptedApi::new(|_| ScriptedReply::Json(json!({})));
    let objects = decoded(std::slice::from_ref(service));
    let published = Published {
        served: vec![(5432, None, 20001)],
        ..Published::default()
    };
    let services = services::read(&objects, "");
    record(&api.client, &services[0], &published, "edge")
        .await
        .unwrap();
    api.requests()
}

#[tokio::test]
async fn patches_name_only_the_controllers_own_fields_and_then_stop() {
    let request = "PATCH /api/v1/namespaces/shop/services/db";
    let mut service = service(20001);
    let finalizers = json!(["other", FINALIZER]);
    let patch = json!({"metadata": {"finalizers": finalizers, "resourceVersion": "1"}});
    assert_eq!(writes(&service).await, [(request.to_owned(), patch)]);

    service["metadata"]["finalizers"] = finalizers;
    let status = json!({"loadBalancer": {"ingress": [{"hostname": "edge", "ports": [{"port": 20001, "protocol": "TCP"}]}]}});
    let patch = json!({"metadata": {"resourceVersion": "1"}, "status": status});
    assert_eq!(
        writes(&service).await[0],
        (format!("{request}/status"), patch)
    );

    service["status"] = status;
    assert_eq!(writes(&service).await, []);
}

#[test]
fn the_field_names_of_a_service_are_those_of_the_api() {
    let spec = upstream::ServiceSpec {
        type_: Some("ClusterIP".into()),
        load_balancer_class: Some("class".into()),
        load_balancer_ip: Some("192.0.2.1".into()),
        load_balancer_source_ranges: Some(vec!["10.0.0.0/8".into()]),
        external_traffic_policy: Some("Local".into()),
        ..Default::default()
    };
    let spec = decoded::<ServiceObject>(&[stored(json!({"spec": spec}))])
        .remove(0)
        .spec;
    assert!(spec.load_balancer_class.is_some() && spec.load_balancer_ip.is_some());
    assert_eq!(spec.load_balancer_source_ranges, ["10.0.0.0/8"]);
    assert_eq!(spec.external_traffic_policy, "Local");
}

#[test]
fn an_unreadable_service_keeps_its_route_while_a_deleted_one_loses_it() {
    let hosts = [20001, 20002].map(|port| HostMatch::of_port(port).to_string());
    let reserved =
        |objects: &[Value]| services::reserved_hosts(&listed(objects), hosts.clone().into());
    let mut deleted = service(20002);
    deleted["metadata"]["deletionTimestamp"] = "now".into();
    let fields = [
        "/metadata",
        "/spec",
        "/spec/type",
        "/spec/ports",
        "/spec/ports/0/port",
        "/spec/ports/0/protocol",
    ];
    for odd in damaged(&service(20001), &fields) {
        assert_eq!(reserved(&[odd, deleted.clone()]), [hosts[0].clone()].into());
    }
    assert_eq!(reserved(&[deleted]), BTreeSet::new());
}

#[test]
fn a_node_without_a_readable_address_is_not_taken_for_a_removed_one() {
    let node =
        stored(json!({"status": {"addresses": [{"address": "10.0.0.1"}, {"address": "w1"}]}}));
    let addresses = BTreeSet::from([[10, 0, 0, 1].into()]);
    for odd in damaged(
        &node,
        &["/metadata", "/status", "/status/addresses/0/address"],
    ) {
        let workers = WorkerAddresses::of(&listed(&[odd, node.clone()]));
        assert!(!workers.is_complete && workers.known == addresses);
    }
    let cordoned = stored(
        json!({"spec": {"unschedulable": true}, "status": {"addresses": [{"address": "10.0.0.2"}]}}),
    );
    let workers = WorkerAddresses::of(&listed(&[cordoned, node]));
    assert!(workers.is_complete && workers.known == addresses);
}

#[test]
fn a_route_has_a_bounded_and_stable_choice_of_relays() {
    use super::routes::{MAX_RELAYS, choose_relays};
    let relay = |number| std::net::SocketAddr::from(([10, 0, 7, number], 1));
    let chosen = |workers, route| choose_relays((0..workers).map(relay).collect(), route);
    for workers in 1..=100 {
        let before = chosen(workers - 1, ":20000");
        let after = chosen(workers, ":20000");
        assert_eq!(after.len(), MAX_RELAYS.min(workers.into()));
        assert!(after.is_sorted());
        assert!(after.iter().filter(|it| !before.contains(it)).count() <= 1);
    }
    assert_ne!(chosen(100, ":20000"), chosen(100, ":20001"));
}
