//! `./x bench fleet`: the broker's latency, memory and health sweep with 100 to 1,000 simulated clusters.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::broker::{Broker, Verb};
use serde_json::{Value, json};

const SIZES: [usize; 3] = [100, 500, 1000];
/// The default quota.
const CLUSTERS_PER_TENANT: usize = 5;
const POLLERS: u32 = 4;
const POLL_EVERY: Duration = Duration::from_millis(20);
const LISTS: usize = 500;
const USERS: u32 = 1000;
/// All of them renew within ten seconds, where kubectl does so every eight minutes.
const TOKEN_EVERY: Duration = Duration::from_millis(10);
const MIN_SWEEPS: usize = 3;
const MIN_DURATION: Duration = Duration::from_secs(10);

fn main() -> Result<()> {
    // Every cluster is always due, so one sweep follows another.
    let broker = Broker::start(json!({"maintenance": {"check_every": "1ms"}}));
    broker.offer_releases(&[("1.32.0", "with-tokens")]);
    println!(
        "| Clusters | Polls | p50 | p99 | Maximum | Sweeps | Sweep, median (range) | Per cluster | Memory |\n\
         |---|---|---|---|---|---|---|---|---|"
    );
    let mut created = 0;
    for clusters in SIZES {
        let paused = broker.world.block(Verb::Check, "");
        create(&broker, created..clusters);
        created = clusters;
        broker.restart();
        drop(paused);
        let (sweeps, polls) = measure(&broker, clusters);
        let memory = broker.process(|it| it.resident_bytes())?;
        let at = |sorted: &[Duration], percent: usize| {
            sorted[((sorted.len() - 1) * percent).div_ceil(100)].as_secs_f64()
        };
        println!(
            "| {clusters} | {} | {:.1} ms | {:.1} ms | {:.1} ms | {} | {:.2} s ({:.2} to {:.2}) | {:.2} ms | {:.1} MiB |",
            polls.len(),
            at(&polls, 50) * 1e3,
            at(&polls, 99) * 1e3,
            at(&polls, 100) * 1e3,
            sweeps.len(),
            at(&sweeps, 50),
            at(&sweeps, 0),
            at(&sweeps, 100),
            at(&sweeps, 50) * 1e3 / clusters as f64,
            memory as f64 / f64::from(1 << 20),
        );
    }
    list(&broker);
    tokens(&broker);
    Ok(())
}

/// The tenant API's list during the sweeps: of a tenant with the default quota, and of the account that has all other clusters.
fn list(broker: &Broker) {
    let tenant = broker.log_in("acme");
    for number in 0..CLUSTERS_PER_TENANT {
        let path = format!("accounts/acme/clusters/c{number}");
        tenant.call("PUT", &path, &json!({})).expect(200);
    }
    println!("\n| Clusters in the list | Requests | p50 | p99 | Maximum |\n|---|---|---|---|---|");
    for account in ["acme", "platform"] {
        let (api, path) = (
            broker.log_in(account),
            format!("accounts/{account}/clusters"),
        );
        let listed = api.call("GET", &path, &Value::Null).expect(200)["clusters"]
            .as_array()
            .map_or(0, Vec::len);
        let time = |_| {
            thread::sleep(POLL_EVERY);
            let began = Instant::now();
            let response = api.exchange("GET", &format!("/v1/{path}"), "");
            assert!(response.is_ok_and(|it| it.status == 200));
            began.elapsed().as_secs_f64() * 1e3
        };
        let mut times = Vec::from_iter((0..LISTS).map(time));
        times.sort_by(f64::total_cmp);
        let [p50, p99, most] = [50, 99, 100].map(|it| times[((LISTS - 1) * it).div_ceil(100)]);
        println!("| {listed} | {LISTS} | {p50:.1} ms | {p99:.1} ms | {most:.1} ms |");
    }
}

/// Tokens for kubectl during the sweeps. A latency counts from the time at which its request was due.
fn tokens(broker: &Broker) {
    // An account's password has at most 200 sessions, so each is used five times.
    // As with kubectl's plugin, each token needs a new connection. The broker admits only 128 from one address.
    let log_in = |_| {
        let session = broker.log_in("platform");
        session.disconnect();
        session
    };
    let sessions = Vec::from_iter((0..200).map(log_in));
    let start = Instant::now();
    let time = |user: u32| {
        let due = start + TOKEN_EVERY * user;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let session = &sessions[user as usize % sessions.len()];
        let path = format!("accounts/platform/clusters/{user}/token");
        session.call("POST", &path, &Value::Null).expect(200);
        session.disconnect();
        due.elapsed().as_secs_f64() * 1e3
    };
    let mut times: Vec<f64> = thread::scope(|scope| {
        let spawn = |first| {
            scope.spawn(move || Vec::from_iter((first..USERS).step_by(POLLERS as usize).map(time)))
        };
        let threads = Vec::from_iter((0..POLLERS).map(spawn));
        threads
            .into_iter()
            .flat_map(|it| it.join().expect("every token is issued"))
            .collect()
    });
    times.sort_by(f64::total_cmp);
    let [p50, p99, most] = [50, 99, 100].map(|it| times[((times.len() - 1) * it).div_ceil(100)]);
    let jobs = broker.world.state().count(Verb::Grant, "");
    println!("\n| Tokens | Jobs on a master | p50 | p99 | Maximum |\n|---|---|---|---|---|");
    println!("| {USERS} | {jobs} | {p50:.1} ms | {p99:.1} ms | {most:.1} ms |");
}

fn create(broker: &Broker, numbers: std::ops::Range<usize>) {
    let mut api = broker.client();
    for number in numbers.clone() {
        api = api.as_tenant(&format!("org-{}", number / CLUSTERS_PER_TENANT));
        let reply = api.provision(&number.to_string(), "clustered", json!({"workers": 1}));
        reply.expect(202);
    }
    numbers.for_each(|it| api.succeeds(&it.to_string()));
}

/// The sorted durations of the sweeps, and of the polls that were sent meanwhile.
fn measure(broker: &Broker, clusters: usize) -> (Vec<Duration>, Vec<Duration>) {
    let is_over = &AtomicBool::new(false);
    let checks = || broker.world.state().count(Verb::Check, "");
    thread::scope(|scope| {
        let spawn = |number| scope.spawn(move || poll(broker, clusters, number, is_over));
        let pollers: Vec<_> = (0..POLLERS).map(spawn).collect();
        let (mut sweeps, first, started) = (Vec::new(), checks(), Instant::now());
        while sweeps.len() < MIN_SWEEPS || started.elapsed() < MIN_DURATION {
            let (goal, began) = (first + (sweeps.len() + 1) * clusters, Instant::now());
            broker
                .world
                .wait("a sweep", |it| it.count(Verb::Check, "") >= goal);
            sweeps.push(began.elapsed());
        }
        is_over.store(true, Ordering::Relaxed);
        let joined = pollers.into_iter().map(|it| it.join());
        let mut polls: Vec<_> = joined.flat_map(|it| it.expect("polls succeed")).collect();
        polls.sort();
        sweeps.sort();
        (sweeps, polls)
    })
}

/// A latency counts from the time at which its request was due, so a stall counts for every request that it delays.
fn poll(broker: &Broker, clusters: usize, number: u32, is_over: &AtomicBool) -> Vec<Duration> {
    let (api, mut latencies) = (broker.client(), Vec::new());
    api.fetch("0").expect(200);
    let mut due = Instant::now() + POLL_EVERY * number / POLLERS;
    while !is_over.load(Ordering::Relaxed) {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let id = (latencies.len() * POLLERS as usize + number as usize) % clusters;
        api.fetch(&format!("{id}/last_operation")).expect(200);
        latencies.push(due.elapsed());
        due += POLL_EVERY;
    }
    latencies
}
