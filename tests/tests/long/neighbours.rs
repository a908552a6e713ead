//! Three tenants press on the broker, the pool, the route registry and a router at once, and a fourth measures what it waits for.
//!
//! The 28 clusters are simulated. Each of the fourth tenant's steps on a host takes a second, so its times show waits for other tenants.

#[path = "../broker/pressure.rs"]
mod pressure;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use harness::broker::{Action, Broker, Moment, Verb};
use harness::ca::KeyKind;
use harness::clients::http1::{Connection, TlsClient};
use harness::edge::Edge;
use harness::folder;
use harness::servers::backend::Backend;
use serde_json::{Value, json};

use self::pressure::{PRESSING, QUIET, account, request_backup};

const MAX_RATIO: f64 = 1.5;
const HOST_STEP: Duration = Duration::from_secs(1);
const ROUNDS: usize = 3;
const PAGE_HOST: &str = "quiet-0.example.org";

#[test]
fn three_tenants_press_on_everything_and_a_fourth_does_not_wait() {
    let broker = pressure::start(json!({}));
    let edge = edge();
    let backend = Backend::hanging(edge.port(9001)).unwrap();
    let _router = edge.start().unwrap();
    add_cluster(&edge, &backend, QUIET, 0);
    let quiet = measure(&broker, &edge, "before");

    let _hanging = pressure::press(&broker);
    let _watches = PRESSING.map(|owner| press_router(&edge, &backend, owner));
    let is_done = AtomicBool::new(false);
    let pressed = thread::scope(|scope| {
        for tenant in PRESSING {
            let flooder = account(&broker, tenant);
            let send = move || flooder.provision("refused", "no-such-plan", json!({}));
            // The burst is used up first.
            (0..1500).for_each(|_| drop(send()));
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    send();
                }
            });
        }
        let measured = scope.spawn(|| measure(&broker, &edge, "during")).join();
        is_done.store(true, Ordering::Relaxed);
        measured.unwrap()
    });
    assert_eq!(lease_port(&edge, "quiet-0"), 200);
    let mut slowed = Vec::new();
    for ((name, before), (_, during)) in quiet.into_iter().zip(pressed) {
        let ratio = during.as_secs_f64() / before.as_secs_f64();
        println!("{name}: {before:.1?} when quiet, {during:.1?} under pressure, ratio {ratio:.2}");
        slowed.extend((ratio > MAX_RATIO).then_some(name));
    }
    assert_eq!(slowed, [""; 0]);
}

/// The median time of each of the fourth tenant's tasks.
fn measure(broker: &Broker, edge: &Edge, label: &str) -> [(&'static str, Duration); 5] {
    let others = Vec::from_iter(broker.world.state().clusters.keys().cloned());
    let _realistic = broker.world.hook(move |step| {
        let is_on_host = matches!(step.verb, Verb::Apply | Verb::Grant | Verb::Backup);
        if is_on_host && step.moment == Moment::Before && !others.contains(&step.cluster) {
            thread::sleep(HOST_STEP);
        }
        Action::Proceed
    });
    let client = account(broker, QUIET);
    let id = |round| format!("{label}-{round}");
    let order = median(ROUNDS, Duration::ZERO, |round| {
        drop(client.create(&id(round), "single"))
    });
    let credential = median(ROUNDS, Duration::ZERO, |round| {
        client.create_binding(&id(round), "ci")
    });
    let backup = median(ROUNDS, 2 * HOST_STEP, |round| {
        request_backup(&client, &id(round));
        client.succeeds(&id(round));
    });
    let pause = Duration::from_millis(50);
    let login = median(101, pause, |_| {
        drop(
            broker
                .log_in(QUIET)
                .call("GET", "session", &Value::Null)
                .expect(200),
        )
    });
    let page = median(101, pause, |_| {
        let mut connection = edge.connect(PAGE_HOST).unwrap();
        for _ in 0..20 {
            let response =
                connection.exchange(format!("GET / HTTP/1.1\r\nHost: {PAGE_HOST}\r\n\r\n"));
            assert_eq!(response.unwrap().status, 200);
        }
    });
    [
        ("order", order),
        ("credential", credential),
        ("backup", backup),
        ("login", login),
        ("page", page),
    ]
}

fn median(rounds: usize, pause: Duration, task: impl Fn(usize)) -> Duration {
    let time = |round| {
        thread::sleep(pause);
        let start = Instant::now();
        task(round);
        start.elapsed()
    };
    let mut times = Vec::from_iter((0..rounds).map(time));
    times.sort();
    times[rounds / 2]
}

/// A router with few connections and TCP ports, so that a test can use them up.
fn edge() -> Edge {
    let mut edge = Edge::new("neighbours").unwrap();
    edge.certificate("all", &["*.example.org"], KeyKind::Ecdsa)
        .unwrap();
    let api = edge.port(8444);
    let leaf = edge
        .ca
        .issue(&[&api.ip().to_string()], KeyKind::Ecdsa)
        .unwrap();
    leaf.write(edge.folder(), "registry").unwrap();
    folder::write(&edge.folder().join("ca.pem"), edge.ca.pem()).unwrap();
    let registry = json!({"addresses": [api], "certificate": "registry.crt", "key": "registry.key", "client_ca": "ca.pem", "requests_per_second": 10_000});
    edge.more = format!(
        "registry: {{api: {registry}, state: state}}\nlimits: {{connections: 200}}\ntcp: {{pool: 2000-2099}}\n"
    );
    edge
}

/// Sends an operator's request to the route registry, and returns the status.
fn call_registry(edge: &Edge, method: &str, path: &str, body: &Value) -> u16 {
    let operator = edge
        .ca
        .issue_client("spiffe://gatehouse/operator/ops")
        .unwrap();
    let client = TlsClient::with_identity(&edge.ca, &operator, &["http/1.1"]).unwrap();
    let api = edge.port(8444);
    let body = body.to_string();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {api}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut connection = client.connect(api, &api.ip().to_string()).unwrap();
    connection.exchange(request).unwrap().status
}

/// Gives an owner another tenant with a route, as the broker does for a cluster. Returns that tenant.
fn add_cluster(edge: &Edge, backend: &Backend, owner: &str, number: usize) -> String {
    let tenant = format!("{owner}-{number}");
    let host = format!("{tenant}.example.org");
    for (path, body) in [
        (format!("/v1/owners/{tenant}"), json!({"owner": owner})),
        (
            format!("/v1/zones/{tenant}/{host}"),
            json!({"addresses": [backend.address().ip()]}),
        ),
        (
            format!("/v1/routes/{host}?tenant={tenant}"),
            json!({"endpoints": [backend.address()]}),
        ),
    ] {
        assert!(call_registry(edge, "PUT", &path, &body) < 300, "{path}");
    }
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
    let is_routed = || {
        edge.connect(&host)
            .unwrap()
            .exchange(&request)
            .unwrap()
            .status
            == 200
    };
    harness::wait::until_true("the route to be served", is_routed).unwrap();
    tenant
}

fn lease_port(edge: &Edge, tenant: &str) -> u16 {
    call_registry(
        edge,
        "POST",
        &format!("/v1/ports/{tenant}"),
        &json!({"like": format!("{tenant}.example.org")}),
    )
}

/// Makes nine clusters of an owner lease every TCP port and hold every request that they get.
fn press_router(edge: &Edge, backend: &Backend, owner: &str) -> Vec<Connection> {
    let tenants = Vec::from_iter((0..9).map(|number| add_cluster(edge, backend, owner, number)));
    let mut watches = Vec::new();
    for tenant in tenants {
        while lease_port(edge, &tenant) == 200 {}
        let host = format!("{tenant}.example.org");
        loop {
            let mut connection = edge.connect(&host).unwrap();
            connection
                .send(format!("GET /watch HTTP/1.1\r\nHost: {host}\r\n\r\n"))
                .unwrap();
            if !connection
                .take_through(b"\r\n\r\n")
                .unwrap()
                .starts_with(b"HTTP/1.1 200")
            {
                break;
            }
            watches.push(connection);
        }
    }
    watches
}
