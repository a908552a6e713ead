//! Three tenants press on every shared resource in `docs/reference/security.md` at once, and a fourth measures what it waits for.
//!
//! The broker, the pool, the route registry, the router, the CA and restic are real, and the broker has the CPU weight of its unit. The
//! 28 clusters are simulated. Each of the fourth tenant's steps on a host takes a second, so its times show waits for other tenants.

mod at_broker;
mod at_router;
#[path = "../broker/pressure.rs"]
mod pressure;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use harness::broker::{Action, Broker, Moment, Verb};
use harness::edge::Edge;
use serde_json::Value;

use self::at_broker::EdgeBroker;
use self::at_router::EdgeRouter;
use self::pressure::{PRESSING, QUIET, account, request_backup};

const MAX_RATIO: f64 = 1.5;
const HOST_STEP: Duration = Duration::from_secs(1);
const ROUNDS: usize = 3;
const PAGE_HOST: &str = "quiet-0.example.org";

/// The rows of the manual's table, each with the function that takes a tenant to its limit.
const RESOURCES: [&str; 13] = [
    "The broker's threads",          // pressure::fill_lanes
    "The broker's API",              // EdgeBroker::use_up_requests
    "The broker's rate of requests", // EdgeBroker::queue_log_reads
    "Hosts",                         // pressure::fill_quotas
    "Records in etcd",               // EdgeBroker::fill_records
    "Names, and routes",             // EdgeRouter::fill_routes
    "TCP ports",                     // EdgeRouter::hold_ports_and_requests
    "ACME orders",                   // EdgeRouter::fill_routes
    "The backups' disk",             // EdgeBroker::fill_backup_disk
    "The audit log",                 // EdgeBroker::use_up_requests
    "The routers' logs",             // EdgeRouter::fill_log
    "A router's connections", // EdgeRouter::hold_ports_and_requests, and the health checks of fill_routes
    "An edge host's CPU time", // EdgeBroker::run_restic
];

#[test]
fn every_shared_resource_of_the_manual_is_pressed() {
    let page = include_str!("../../../docs/reference/security.md");
    let table = page
        .lines()
        .skip_while(|it| !it.starts_with("| resource |"));
    let rows = Vec::from_iter(table.skip(2).take_while(|it| it.starts_with('|')));
    assert_eq!(rows.len(), RESOURCES.len());
    for (row, resource) in rows.iter().zip(RESOURCES) {
        assert!(row.starts_with(&format!("| {resource}")), "{row}");
    }
}

#[test]
fn three_tenants_press_on_everything_and_a_fourth_does_not_wait() {
    let edge_broker = EdgeBroker::start();
    let broker = &edge_broker.broker;
    let router = EdgeRouter::start();
    router.add_cluster(QUIET, 0);
    let quiet = measure(broker, &router.edge, "before");

    let clusters = pressure::fill_quotas(broker);
    let mut tenants_by_owner = Vec::new();
    for owner in PRESSING {
        edge_broker.fill_records(owner);
        edge_broker.fill_backup_disk(owner);
        edge_broker.queue_log_reads(owner);
        let tenants = Vec::from_iter((0..9).map(|number| router.add_cluster(owner, number)));
        router.fill_routes(&tenants[0]);
        router.fill_log(&tenants[0]);
        tenants_by_owner.push(tenants);
    }
    let _held_requests = Vec::from_iter(
        tenants_by_owner
            .iter()
            .map(|tenants| router.hold_ports_and_requests(tenants)),
    );
    let _hanging = pressure::fill_lanes(broker, &clusters, edge_broker.run_restic());
    let is_done = AtomicBool::new(false);
    let pressed = thread::scope(|scope| {
        let press_and_measure = || {
            let is_done = &is_done;
            for tenant in PRESSING {
                for request in edge_broker.use_up_requests(tenant) {
                    scope.spawn(move || {
                        while !is_done.load(Ordering::Relaxed) {
                            request();
                        }
                    });
                }
            }
            edge_broker.release_restic();
            measure(broker, &router.edge, "during")
        };
        // The floods must also end after a panic.
        let measured = scope.spawn(press_and_measure).join();
        is_done.store(true, Ordering::Relaxed);
        measured.unwrap()
    });
    edge_broker.assert_restic_works();
    router.assert_has_room("quiet-0");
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
