//! What the control plane has checked, and where the answers go.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use registry::route::RegistryRoute;
use registry_client::types::{Check, Tls, Trust};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::registry::{gone, host, route, set};
use super::{Files, upstream};
use crate::control::Control;
use crate::observe::metrics::Metrics;
use crate::upstream::health::{self, CheckedRoute, HealthUpdate, Subject};

const A: &str = "a.example.org";
const B: &str = "b.example.org";

fn checked(name: &str, endpoints: &[&str], path: &str) -> RegistryRoute {
    let check = Check {
        path: Some(path.to_owned()),
        interval: 5,
        timeout: 2,
        failures: 2,
    };
    RegistryRoute {
        check: Some(check),
        ..route("globex", name, endpoints)
    }
}

fn scene() -> (Files, Control, UnboundedReceiver<HealthUpdate>) {
    let files = Files::new();
    let control = files.control();
    let (sender, orders) = unbounded_channel();
    control.report_checks_to(sender);
    (files, control, orders)
}

/// The one order that has come, which is to check something.
#[track_caller]
fn order(orders: &mut UnboundedReceiver<HealthUpdate>) -> CheckedRoute {
    let Ok(HealthUpdate::Set(route)) = orders.try_recv() else {
        panic!("no order to check");
    };
    assert!(orders.is_empty());
    route
}

#[track_caller]
fn order_to_stop(orders: &mut UnboundedReceiver<HealthUpdate>) -> String {
    let Ok(HealthUpdate::Gone(subject)) = orders.try_recv() else {
        panic!("no order to stop");
    };
    assert!(orders.is_empty());
    match subject {
        Subject::Route(host) => host.to_string(),
        Subject::Upstream(file, name) => format!("{name} of {}", file.display()),
    }
}

#[test]
fn routes_that_ask_for_it_are_checked_until_they_do_not() {
    let (_files, control, mut orders) = scene();
    set(&control, route("globex", B, &["10.0.0.1:80"]));
    gone(&control, B);
    assert!(orders.is_empty(), "nobody asked for a check");

    set(&control, checked(A, &["10.0.0.1:80", "10.0.0.2:80"], "/"));
    let first = order(&mut orders);
    let in_force = upstream(&control, A).unwrap();
    assert_eq!(first.host, host(A));
    assert!(Arc::ptr_eq(
        &first.unhealthy,
        in_force.unhealthy.get().unwrap()
    ));
    assert!(Arc::ptr_eq(&first.endpoints[1], &in_force.endpoints[1]));

    // Other endpoints: the order is about what is in force now.
    set(&control, checked(A, &["10.0.0.2:80"], "/"));
    let second = order(&mut orders);
    let in_force = upstream(&control, A).unwrap();
    assert!(Arc::ptr_eq(
        &second.unhealthy,
        in_force.unhealthy.get().unwrap()
    ));
    assert!(Arc::ptr_eq(&second.endpoints[0], &first.endpoints[1]));
    // Another check of the same endpoints.
    set(&control, checked(A, &["10.0.0.2:80"], "/ready"));
    assert_eq!(order(&mut orders).check.path.as_deref(), Some("/ready"));

    set(&control, route("globex", A, &["10.0.0.2:80"]));
    assert_eq!(order_to_stop(&mut orders), A);
    assert!(upstream(&control, A).unwrap().unhealthy.get().is_none());
    set(&control, checked(A, &["10.0.0.2:80"], "/"));
    order(&mut orders);
    gone(&control, A);
    assert_eq!(order_to_stop(&mut orders), A);
}

#[test]
fn a_route_without_an_endpoint_that_can_be_used_is_not_checked() {
    let (_files, control, mut orders) = scene();
    let good = checked(A, &["10.0.0.1:443"], "/");
    let mut bad = good.clone();
    bad.endpoints[0].tls = Some(Arc::new(Tls {
        client_certificate: false,
        server_name: "a.example.org".to_owned(),
        trust: Trust::CaPem("rubbish".to_owned()),
    }));
    set(&control, bad.clone());
    assert!(orders.is_empty());
    set(&control, good);
    order(&mut orders);
    set(&control, bad);
    assert_eq!(order_to_stop(&mut orders), A);
}

#[test]
fn what_is_said_of_one_route_is_not_said_of_another() {
    let (_files, control, mut orders) = scene();
    let same = ["10.0.0.1:80", "10.0.0.2:80"];
    set(&control, checked(A, &same, "/a"));
    let a = order(&mut orders);
    set(&control, checked(B, &same, "/b"));
    let b = order(&mut orders);
    assert!(!Arc::ptr_eq(&a.unhealthy, &b.unhealthy));
    // Connections are shared all the same.
    assert!(Arc::ptr_eq(&a.endpoints[0], &b.endpoints[0]));
}

#[test]
fn a_route_that_a_file_keeps_out_is_known_when_there_is_room() {
    let (files, control, mut orders) = scene();
    let file = "routes.d/globex.yaml";
    files.write(file, &super::routes("globex", A, "10.9.9.9:80"));
    control.reload().unwrap();
    set(&control, checked(A, &["10.0.0.1:80"], "/"));
    let kept_out = order(&mut orders);
    assert!(upstream(&control, A).unwrap().unhealthy.get().is_none());
    files.remove(file);
    control.reload().unwrap();
    let in_force = upstream(&control, A).unwrap();
    assert!(Arc::ptr_eq(
        &kept_out.unhealthy,
        in_force.unhealthy.get().unwrap()
    ));
}

#[test]
fn upstreams_of_files_are_checked_once_and_beside_the_registrys_routes() {
    let files = Files::new();
    let file = |check: &str, endpoint: &str| {
        format!(
            "tenant: globex\nupstreams:\n  web:\n    endpoints: [{endpoint}]\n{check}\
             routes:\n- host: {B}\n  upstream: web\n- host: {A}\n  upstream: web\n"
        )
    };
    let every = |seconds| format!("    check: {{path: /ready, interval: {seconds}s}}\n");
    files.write("routes.d/globex.yaml", &file(&every(7), "10.0.0.1:80"));
    let control = files.control();
    let (sender, mut orders) = unbounded_channel();
    control.report_checks_to(sender);
    let first = order(&mut orders);
    assert_eq!(first.host, host(B), "the first that leads there");
    let check = &first.check;
    assert_eq!((check.interval, check.timeout, check.failures), (7, 2, 2));
    assert_eq!(check.path.as_deref(), Some("/ready"));
    let flags = |name| Arc::clone(upstream(&control, name).unwrap().unhealthy.get().unwrap());
    assert!(Arc::ptr_eq(&first.unhealthy, &flags(A)));

    // Announced under the same name, and kept out: known under another one.
    set(&control, checked(B, &["10.0.0.9:80"], "/"));
    assert_ne!(order(&mut orders).subject, first.subject);
    control.reload().unwrap();
    assert!(orders.is_empty(), "nothing is new");

    // The flags in force are those that the checks set.
    for (seconds, endpoint) in [(7, "10.0.0.2:80"), (8, "10.0.0.2:80")] {
        files.write("routes.d/globex.yaml", &file(&every(seconds), endpoint));
        control.reload().unwrap();
        let next = order(&mut orders);
        assert_eq!(next.subject, first.subject);
        assert_eq!(next.check.interval, seconds);
        assert!(Arc::ptr_eq(&next.unhealthy, &flags(A)));
    }
    files.write("routes.d/globex.yaml", &file("", "10.0.0.2:80"));
    control.reload().unwrap();
    assert!(order_to_stop(&mut orders).starts_with("web of "));
    assert!(upstream(&control, A).unwrap().unhealthy.get().is_none());
}

#[tokio::test]
async fn an_endpoint_that_nobody_listens_on_is_flagged_where_workers_look() {
    let files = Files::new();
    let control = files.control();
    let metrics = Arc::new(Metrics::new(SystemTime::now()));
    let (orders, checking) = health::checks(Arc::clone(&metrics));
    control.report_checks_to(orders);
    tokio::spawn(checking);
    let bound = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = [&bound[0], &bound[1]].map(|it| it.local_addr().unwrap().to_string());
    let [listening, silent] = bound;
    drop(silent);
    let mut route = checked(A, &[&addresses[0], &addresses[1]], "/");
    route.check = Some(Check {
        path: None,
        interval: 1,
        timeout: 1,
        failures: 2,
    });
    set(&control, route);
    let upstream = upstream(&control, A).unwrap();
    let silent = |index: usize| upstream.endpoints[index].address.to_string() == addresses[1];
    let flagged = async {
        while (0..2).any(|index| upstream.is_unhealthy(index) != silent(index))
            || !metrics
                .render()
                .contains("\nrouter_endpoints_unhealthy 1\n")
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let in_time = tokio::time::timeout(Duration::from_secs(20), flagged).await;
    in_time.expect("flagged");
    drop(listening);
}
