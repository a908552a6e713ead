//! Runs whole rounds of the guard against a scripted API server.

use serde_json::Value;

use super::conflicts::tests::{event, ingress, served};
use super::*;
use crate::kube_api::scripted::ScriptedReply::{self, Failure, Json};
use crate::kube_api::scripted::{ScriptedApi, damaged, list_response, stored};

const NAMESPACES: &str = "/apis/networking.k8s.io/v1/namespaces";

/// Returns the requests with which one round changes something. Every request for the Ingress `failing` fails.
async fn writes(ingresses: &[Value], events: ScriptedReply) -> Vec<(String, Value)> {
    let ingresses = list_response(ingresses);
    let api = ScriptedApi::new(move |request| match request {
        "GET /apis/networking.k8s.io/v1/ingresses" => Json(ingresses.clone()),
        _ if request.starts_with("GET /api/v1/events?") => events.clone(),
        _ if request.ends_with("/failing") => Failure(500),
        _ => Json(json!({})),
    });
    let mut guard = IngressGuard {
        client: api.client.clone(),
    };
    guard.reconcile(&mut Round::default()).await.unwrap();
    api.requests().split_off(2)
}

fn no_events() -> ScriptedReply {
    Json(list_response(&[]))
}

fn protected(created: &str) -> Value {
    ingress("admin", created, "/admin", json!({PROTECTIONS[0]: "a"}))
}

fn closed(namespace: &str) -> Value {
    let mut closed = ingress("login", "1", "/", json!({CLOSED: "a reason"}));
    closed["metadata"]["namespace"] = namespace.into();
    closed
}

fn placeholder() -> Value {
    let mut placeholder = closed(NAMESPACE);
    placeholder["metadata"]["labels"] = json!({PLACEHOLDER: ""});
    placeholder
}

fn opening(namespace: &str) -> (String, Value) {
    let patch = json!({"metadata": {"annotations": {CLOSED: null}}});
    (
        format!("PATCH {NAMESPACES}/{namespace}/ingresses/login"),
        patch,
    )
}

#[tokio::test]
async fn an_unreadable_ingress_opens_nothing_that_a_deleted_one_would() {
    let fields = [
        "/metadata",
        "/metadata/name",
        "/metadata/namespace",
        "/metadata/uid",
        "/metadata/creationTimestamp",
        "/spec",
        "/spec/rules",
        "/spec/rules/0/http/paths/0/backend",
    ];
    for odd in damaged(&protected("2"), &fields) {
        let ingresses = [odd.clone(), closed("shop"), placeholder()];
        assert_eq!(writes(&ingresses, no_events()).await, [], "{odd}");
    }
    let requests = writes(&[closed("shop"), placeholder()], no_events()).await;
    assert_eq!(requests[0], opening("shop"));
    assert_eq!(
        requests[1].0,
        format!("DELETE {NAMESPACES}/{NAMESPACE}/ingresses/login")
    );
}

#[tokio::test]
async fn neither_an_unreadable_ingress_nor_a_failed_request_stops_the_others() {
    let ingresses = [
        damaged(&protected("2"), &["/spec"]).remove(0),
        ingress("failing", "1", "/", json!({})),
        served(ingress("exposing", "1", "/", Value::Null)),
        protected("2"),
        closed("blog"),
    ];
    let requests = writes(&ingresses, Failure(500)).await;
    let [_, closing, event, last] = &requests[..] else {
        panic!("{requests:?}")
    };
    assert_eq!(
        closing.0,
        format!("PATCH {NAMESPACES}/shop/ingresses/exposing")
    );
    assert!(closing.1["metadata"]["annotations"][CLOSED].is_string());
    assert_eq!(event.0, "POST /api/v1/namespaces/shop/events");
    assert_eq!(event.1["type"], "Warning");
    assert_eq!(
        event.1["involvedObject"],
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "namespace": "shop", "name": "exposing", "uid": "exposing"})
    );
    assert_eq!(*last, opening("blog"));
}

#[tokio::test]
async fn a_placeholder_stays_while_the_events_of_a_new_ingress_are_unknown() {
    let ingresses = [protected("9999"), placeholder()];
    let rejection = stored(event("admin", 1, "Rejected", ""));
    for odd in damaged(
        &rejection,
        &["/type", "/involvedObject", "/involvedObject/uid"],
    ) {
        assert_eq!(writes(&ingresses, Json(list_response(&[odd]))).await, []);
    }
    assert_eq!(writes(&ingresses, Failure(500)).await, []);
    assert_eq!(writes(&ingresses, no_events()).await.len(), 1);
}

#[tokio::test]
async fn a_protected_ingress_that_a_starting_controller_excludes_is_closed() {
    let message = "config safety: excluded due to invalid configuration: unknown variable";
    let error = stored(event("admin", 1, "UpdatedWithError", message));
    let requests = writes(&[served(protected("2"))], Json(list_response(&[error]))).await;
    assert!(requests[0].1["metadata"]["annotations"][CLOSED].is_string());
}

/// A master that computed another revision than a released agent would open the Ingress during an upgrade.
#[tokio::test]
async fn the_revision_of_a_rejected_file_covers_the_whole_spec_as_in_released_agents() {
    let mut admin = served(protected("2"));
    admin["spec"]["tls"] = json!([{"secretName": "undeclared"}]);
    let source = json!([admin["spec"], admin["metadata"]["annotations"]]).to_string();
    let revision = format!("revision {} ", &crate::sha256::of(source)[..8]);
    let message = "error validating Ingress config shop-admin: bad";
    let error = stored(event("admin", 1, "AddedOrUpdatedWithError", message));
    let requests = writes(&[admin], Json(list_response(&[error]))).await;
    assert!(
        requests[0].1.to_string().contains(&revision),
        "{requests:?}"
    );
}
