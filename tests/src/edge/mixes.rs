//! Generated traffic of well-behaved clients, sent through the guarded router and through HAProxy.
//!
//! The router must serve every request. HAProxy shows whose fault a failure is: if it fails too, suspect the test.
//! Only the router also carries real psql and SSH sessions, and is upgraded during some mixes.
//! A seed fixes what clients and endpoints do, but not how the scheduler interleaves them.

mod client;
mod endpoint;
mod generator;
mod model;
mod payload;
mod sessions;
mod site;
mod stall;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use self::model::Mix;
use self::site::Site;

/// Mixes that run at once, each with its own proxies. A mix mostly waits for its line.
const LANES: usize = 8;

/// The error of each failed exchange or dialogue, by its id.
type Failures = BTreeMap<u32, String>;

/// Runs the mix of each seed, or only that of `GATEHOUSE_SEED`.
///
/// # Errors
/// If the router fails a request, or HAProxy fails too many to be a reference.
pub fn compare(mut seeds: Range<u32>) -> Result<()> {
    if let Ok(seed) = std::env::var("GATEHOUSE_SEED") {
        let seed = seed.parse().context("GATEHOUSE_SEED must be a number")?;
        seeds = seed..seed + 1;
    }
    let lanes = seeds.len().div_ceil(4).min(LANES);
    let seeds = Mutex::new(seeds);
    let next = || seeds.lock().expect("no holder panics").next();
    let outcomes = thread::scope(|scope| {
        let lanes = Vec::from_iter((0..lanes).map(|_| scope.spawn(|| run_lane(next))));
        let lanes = lanes.into_iter().map(|it| it.join().expect("no panic"));
        lanes.collect::<Result<Vec<_>>>()
    })?;

    let (mut requests, mut haproxy_failures, mut failed_seeds) = (0, 0, Vec::new());
    for outcome in outcomes.iter().flatten() {
        requests += outcome.mix.exchanges().count();
        haproxy_failures += outcome.haproxy.len();
        if !outcome.router.is_empty() {
            failed_seeds.push(outcome.seed);
        }
    }
    failed_seeds.sort_unstable();
    ensure!(
        failed_seeds.is_empty(),
        "the router failed requests with the seeds {failed_seeds:?}; repeat one with GATEHOUSE_SEED=N ./x test router mixes"
    );
    ensure!(
        haproxy_failures * 10 < requests,
        "HAProxy failed {haproxy_failures} of {requests} requests; check its configuration"
    );
    Ok(())
}

struct Outcome {
    seed: u32,
    mix: Mix,
    router: Failures,
    haproxy: Failures,
}

/// The proxies keep running between mixes, so that leaks and spoiled connection pools show.
fn run_lane(next_seed: impl Fn() -> Option<u32>) -> Result<Vec<Outcome>> {
    let (mut ours, theirs) = (Site::new()?, Site::new()?);
    let mut gatehouse = ours.start_router()?;
    let _haproxy = theirs.start_haproxy()?;
    let mut outcomes = Vec::new();
    while let Some(seed) = next_seed() {
        let (mix, started) = (generator::mix(seed), Instant::now());
        let (router, haproxy) = thread::scope(|scope| {
            let haproxy = scope.spawn(|| theirs.visit(&mix));
            (
                ours.run_router(&mix, &mut gatehouse),
                haproxy.join().expect("no panic"),
            )
        });
        let (router, haproxy) = (router?, haproxy?);
        eprintln!(
            "seed {seed}: {:?} on {:?}{}, {:.1?}: of {} requests, the router failed {} and HAProxy {}",
            mix.theme,
            mix.link,
            mix.upgrade_after.map_or("", |_| " with an upgrade"),
            started.elapsed(),
            mix.exchanges().count(),
            router.len(),
            haproxy.len(),
        );
        let outcome = Outcome {
            seed,
            mix,
            router,
            haproxy,
        };
        if !outcome.router.is_empty() || !outcome.haproxy.is_empty() {
            outcome.explain(&gatehouse.router.first.log());
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

impl Outcome {
    /// Prints the first failures of each proxy.
    fn explain(&self, router_log: &str) {
        for id in self
            .router
            .keys()
            .take(3)
            .chain(self.haproxy.keys().take(1))
        {
            let found = self.mix.exchanges().find(|(_, it)| it.id == *id);
            let Some((visitor, exchange)) = found else {
                eprintln!("  seed {}: {}", self.seed, self.router[id]);
                continue;
            };
            let [router, haproxy] =
                [&self.router, &self.haproxy].map(|it| it.get(id).map_or("served", String::as_str));
            let path = format!("\"/{id}\"");
            let logged = router_log.lines().rfind(|it| it.contains(&path));
            eprintln!(
                "  seed {}: {:?} to {}: {exchange:?}\n    router: {router}\n    HAProxy: {haproxy}\n    access log: {}",
                self.seed,
                visitor.protocol,
                visitor.route.host(visitor.tenant),
                logged.unwrap_or("nothing yet"),
            );
        }
    }
}
