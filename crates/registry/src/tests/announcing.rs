//! Instances, and what they announce.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::lab::{Lab, announcement, tenant};
use crate::store::Event;
use crate::store::faults::{Fault, at_commit, is_waiting};

const W1: &str = "/v1/tenants/a/instances/w1";
const W2: &str = "/v1/tenants/a/instances/w2";

#[tokio::test]
async fn instances_add_up_and_withdraw() {
    let lab = Lab::new().await;
    let a = tenant("a");
    let first = announcement(&[
        ("x.a.example.org", "10.0.1.1:1"),
        ("y.a.example.org", "10.0.1.1:1"),
    ]);
    let answer = lab.call(&a, "PUT", W1, first.clone()).await;
    assert_eq!(
        (answer.status, &answer.body["renewed"]),
        (200, &json!(false))
    );
    let second = announcement(&[("x.a.example.org", "10.0.1.2:1")]);
    assert_eq!(lab.call(&a, "PUT", W2, second).await.status, 200);
    assert_eq!(
        lab.endpoints("x.a.example.org").await,
        ["10.0.1.1:1", "10.0.1.2:1"]
    );
    // The same again writes nothing.
    let (before, _) = lab.everything().await;
    let again = lab.call(&a, "PUT", W1, first).await;
    assert_eq!((again.status, &again.body["renewed"]), (200, &json!(true)));
    assert_eq!(lab.everything().await.0, before);
    // What is left out is withdrawn.
    let fewer = announcement(&[("x.a.example.org", "10.0.1.1:1")]);
    assert_eq!(lab.call(&a, "PUT", W1, fewer).await.status, 200);
    assert_eq!(lab.endpoints("y.a.example.org").await, [""; 0]);
    for _ in 0..2 {
        assert_eq!(lab.call(&a, "DELETE", W1, Value::Null).await.status, 204);
    }
    assert_eq!(lab.endpoints("x.a.example.org").await, ["10.0.1.2:1"]);
    assert_eq!(lab.call(&a, "DELETE", W2, Value::Null).await.status, 204);
    let (_, keys) = lab.everything().await;
    assert!(keys.iter().all(|key| key.starts_with("zone/")), "{keys:?}");
}

#[tokio::test]
async fn what_waits_together_is_written_together_and_refused_alone() {
    let lab = Lab::new().await;
    let (a, host) = (tenant("a"), "x.a.example.org");
    let announce = |index: usize| {
        let (lab, a) = (&lab, &a);
        // One wants what is another tenant's.
        let name = if index == 7 { "x.b.example.org" } else { host };
        let endpoint = format!("10.0.1.{index}:1");
        async move {
            let path = format!("/v1/tenants/a/instances/w{index}");
            let body = announcement(&[(name, &endpoint)]);
            lab.call(a, "PUT", &path, body).await.status
        }
    };
    let turn = lab.registry.locks.take("a").await.unwrap();
    let before = lab.everything().await.0;
    let all_wait = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        drop(turn);
    };
    let (statuses, ()) = tokio::join!(join_all((0..100).map(announce)), all_wait);
    for (index, status) in statuses.into_iter().enumerate() {
        assert_eq!(status, if index == 7 { 403 } else { 200 }, "{index}");
    }
    assert_eq!(lab.endpoints(host).await.len(), 99);
    let commits = lab.everything().await.0.0 - before.0;
    // Each has two keys, and a store takes 128 at once.
    assert!((2..=4).contains(&commits), "{commits}");
}

#[tokio::test]
async fn a_lease_that_ends_meanwhile_stops_nobody() {
    let lab = Lab::new().await;
    let (a, host) = (tenant("a"), "x.a.example.org");
    let announce = |path, endpoint| lab.call(&a, "PUT", path, announcement(&[(host, endpoint)]));
    assert_eq!(announce(W1, "10.0.1.1:1").await.status, 200);
    let listing = lab.registry.store.list().await.unwrap();
    let lease = listing.entries.iter().find_map(|it| it.lease).unwrap();
    let turn = lab.registry.locks.take("a").await.unwrap();
    let both_wait = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        at_commit(0, Fault::LeaseEnds(lease));
        drop(turn);
    };
    let (first, second) = (announce(W1, "10.0.1.3:1"), announce(W2, "10.0.1.2:1"));
    let (first, second, ()) = tokio::join!(first, second, both_wait);
    assert_eq!(
        (first.status, second.status, is_waiting()),
        (200, 200, false)
    );
    assert_eq!(lab.endpoints(host).await, ["10.0.1.2:1", "10.0.1.3:1"]);
}

#[tokio::test]
async fn a_refused_announcement_leaves_the_last_one_in_force() {
    let lab = Lab::new().await;
    let a = tenant("a");
    lab.call(
        &a,
        "PUT",
        W1,
        announcement(&[("x.a.example.org", "10.0.1.1:1")]),
    )
    .await;
    let wrong = announcement(&[
        ("x.a.example.org", "10.0.1.9:1"),
        ("x.b.example.org", "10.0.1.1:1"),
    ]);
    assert_eq!(
        lab.call(&a, "PUT", W1, wrong).await.reason(),
        "outside-zones"
    );
    assert_eq!(lab.endpoints("x.a.example.org").await, ["10.0.1.1:1"]);
    let (_, keys) = lab.everything().await;
    assert_eq!(
        keys.len(),
        4,
        "two zones, the route, the instance: {keys:?}"
    );
}

#[tokio::test]
async fn names_with_very_many_hyphens_are_announced_all_the_same() {
    let lab = Lab::new().await;
    let a = tenant("a");
    let names: Vec<_> = (10..42)
        .map(|index| format!("{}{index}.a.example.org", "a-".repeat(28)))
        .collect();
    let routes: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), "10.0.1.1:1"))
        .collect();
    let answer = lab.call(&a, "PUT", W1, announcement(&routes)).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    assert_eq!(lab.endpoints(&names[31]).await, ["10.0.1.1:1"]);
    assert_eq!(lab.call(&a, "DELETE", W1, Value::Null).await.status, 204);
    assert_eq!(lab.endpoints(&names[0]).await, [""; 0]);
}

#[tokio::test]
async fn one_instance_offers_a_name_at_several_ports() {
    let lab = Lab::new().await;
    let a = tenant("a");
    let host = "x.a.example.org";
    let twice = announcement(&[(host, "10.0.1.1:1"), (host, "10.0.1.1:2")]);
    assert_eq!(lab.call(&a, "PUT", W1, twice).await.status, 200);
    assert_eq!(lab.endpoints(host).await, ["10.0.1.1:1", "10.0.1.1:2"]);
    let repeated = announcement(&[(host, "10.0.1.1:1"), (host, "10.0.1.1:1")]);
    assert_eq!(lab.call(&a, "PUT", W1, repeated).await.status, 422);
}

#[tokio::test]
async fn what_is_not_renewed_goes_in_time() {
    let lab = Lab::new().await;
    let a = tenant("a");
    let ttl = Duration::from_secs(5);
    let body = json!({"ttl": 5, "routes": [{"host": "x.a.example.org", "endpoint": "10.0.1.1:1"}]});
    let mut watch = lab
        .registry
        .store
        .watch(lab.everything().await.0)
        .await
        .unwrap();
    assert_eq!(lab.call(&a, "PUT", W1, body.clone()).await.status, 200);
    let kept = json!({"ttl": 5, "endpoints": ["10.0.1.1:1"]});
    assert_eq!(
        lab.call(&a, "PUT", "/v1/routes/put.a.example.org", kept)
            .await
            .status,
        201
    );
    tokio::time::sleep(Duration::from_secs(3)).await;
    // It is renewed between this moment and the answer.
    let since = Instant::now();
    let renewed = lab.call(&a, "PUT", W1, body).await;
    assert_eq!(renewed.body["renewed"], json!(true));
    let mut gone = Vec::new();
    while !gone
        .iter()
        .any(|(key, _): &(String, _)| key.starts_with("instance/"))
    {
        let batch = tokio::time::timeout(2 * ttl, watch.next())
            .await
            .unwrap()
            .unwrap();
        for event in batch.events {
            if let Event::Delete(key) = event {
                gone.push((key, since.elapsed()));
            }
        }
    }
    let (first, at) = &gone[0];
    assert!(first.contains(".tup/"), "put once, never again: {gone:?}");
    assert!(*at < ttl, "{gone:?}");
    let at = gone.last().unwrap().1;
    assert!(at >= ttl && at < ttl + Duration::from_secs(1), "{gone:?}");
    assert_eq!(lab.endpoints("x.a.example.org").await, [""; 0]);
}
