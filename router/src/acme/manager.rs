//! The loop that plans, starts jobs and reports the status.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::route::HostMatch;
use registry::claims::zone_covers;
use registry::store::Revision;
use registry_client::jitter::fraction;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::Client;
use super::context::{Context, now};
use super::error::AcmeError;
use super::follow::{Connection, Known, follow};
use super::schedule::{Job, Plan};
use super::serve::Server;
use super::wanted::{Wanted, wanted};
use super::{issue, renewal_info, status, timing};
use crate::observe::acme::{AcmeStatus, NameStatus};

/// The least time between two plans. A plan over very many routes rests 20 times as long as it took.
const TICK: Duration = Duration::from_millis(250);
/// The longest such rest: a plan also takes long when the host stalls or is suspended.
const LONGEST_REST: Duration = Duration::from_secs(5);
/// The longest pause after a problem that concerns all names, in seconds.
const LONGEST_PAUSE: u64 = 600;
/// Between two prunings of the store.
const PRUNING: Duration = Duration::from_secs(24 * 3600);

struct Manager {
    context: Arc<Context>,
    known: watch::Receiver<Known>,
    jobs: JoinSet<(Wanted, Result<(), AcmeError>)>,
    running: BTreeMap<Wanted, Job>,
    outage: Option<Outage>,
    /// The snapshot's generation and the registry's revision at the last plan.
    planned: Option<(u64, Revision)>,
    /// When the last plan is out of date even if nothing changes.
    until: u64,
}

/// A problem with the CA, the account or the store. It costs no name a retry and no tenant its
/// budget.
struct Outage {
    error: String,
    count: u32,
    until: u64,
}

pub(super) async fn run(context: Arc<Context>, server: Server) {
    let (sender, known) = watch::channel(Known::default());
    let manager = Manager {
        context: Arc::clone(&context),
        known,
        jobs: JoinSet::new(),
        running: BTreeMap::new(),
        outage: None,
        planned: None,
        until: 0,
    };
    tokio::join!(
        follow(&context, server, &sender),
        manager.run(),
        prune(&context)
    );
}

impl Manager {
    async fn run(mut self) {
        while !(self.context.is_retired() && self.running.is_empty()) {
            let begun = Instant::now();
            while let Some(done) = self.jobs.try_join_next() {
                let (wanted, result) = done.expect("a job does not panic");
                self.running.remove(&wanted);
                self.note(result);
            }
            let generation = self.context.control.published().load().generation;
            let registry = self.context.registry.as_ref();
            let revision = registry.map(|it| *it.subscribe().borrow());
            let inputs = Some((generation, revision.unwrap_or_default()));
            if inputs != self.planned || now() >= self.until || self.has_news() {
                self.planned = inputs;
                self.plan().await;
            }
            let rest = (begun.elapsed() * 20).clamp(TICK, LONGEST_REST);
            // Jitter lets routers take turns instead of racing for every job.
            tokio::time::sleep(rest.mul_f64(1.0 + fraction())).await;
        }
        self.context.release_store().await;
    }

    fn has_news(&self) -> bool {
        self.known.has_changed().unwrap_or(false)
    }

    fn note(&mut self, result: Result<(), AcmeError>) {
        let now = now();
        self.until = now;
        match result {
            Ok(()) => self.outage = None,
            // Jobs that started together fail together.
            Err(_) if self.outage.as_ref().is_some_and(|it| now < it.until) => {}
            Err(error) => {
                let count = self
                    .outage
                    .as_ref()
                    .map_or(1, |it| it.count.saturating_add(1));
                let (error, pause) = (
                    error.line(),
                    timing::backoff(count, LONGEST_PAUSE, fraction()),
                );
                tracing::error!(error, retry_in_seconds = pause, "cannot order certificates");
                let until = now + pause;
                self.outage = Some(Outage {
                    error,
                    count,
                    until,
                });
            }
        }
    }

    async fn plan(&mut self) {
        let known = self.known.borrow_and_update().clone();
        let connection = known.connection.clone();
        let (context, running) = (Arc::clone(&self.context), self.running.clone());
        let planning = tokio::task::spawn_blocking(move || survey(&context, &known, &running));
        let (plan, names) = planning.await.expect("planning does not panic");
        self.until = plan.until;
        let paused = self
            .outage
            .as_ref()
            .map(|it| it.until)
            .filter(|until| now() < *until);
        if let Some(until) = paused {
            self.until = self.until.min(until);
        } else if connection == Connection::Following && !self.context.is_retired() {
            if plan.jobs.is_empty() && self.running.is_empty() {
                // Another router did the work, or it is no longer needed.
                self.outage = None;
            }
            plan.jobs.into_iter().for_each(|job| self.start(job));
        }
        let error = match connection {
            Connection::Lost(error) => Some(error),
            _ => self.outage.as_ref().map(|it| it.error.clone()),
        };
        self.context
            .metrics
            .acme
            .set_status(AcmeStatus { error, names });
    }

    fn start(&mut self, (job, wanted): (Job, Wanted)) {
        self.running.insert(wanted.clone(), job);
        let context = Arc::clone(&self.context);
        self.jobs.spawn(async move {
            let result = match job {
                Job::First | Job::Renewal => issue::issue(&context, &wanted).await,
                Job::RenewalInfo => renewal_info::check(&context, &wanted).await,
            };
            (wanted, result)
        });
    }
}

/// The jobs to start, and the state of every name.
fn survey(
    context: &Context,
    known: &Known,
    running: &BTreeMap<Wanted, Job>,
) -> (Plan, Vec<NameStatus>) {
    let snapshot = context.control.published().load_full();
    // A route can outlive its zone until the registry's sweep evicts it.
    let in_zone = |tenant: &str, host: &HostMatch| {
        context.registry.as_ref().is_some_and(|registry| {
            let view = registry.view();
            let mut zones = view.zones_of(tenant);
            zones.any(|(pattern, _)| zone_covers(pattern, host))
        })
    };
    let wanted = wanted(&snapshot, &context.config, in_zone);
    let (rules, now) = (&context.rules, now());
    let status = |it| status::of(it, rules, known, &snapshot.automatic, now);
    (
        rules.plan(&wanted, &known.records, running, now),
        wanted.iter().map(status).collect(),
    )
}

async fn prune(context: &Context) -> Infallible {
    loop {
        tokio::time::sleep(PRUNING.mul_f64(0.5 + fraction())).await;
        let pruned = async {
            // It verifies the clock.
            Client::connect(&context.config).await?;
            anyhow::Ok(context.ledger()?.prune(now()).await?)
        };
        if let Err(error) = pruned.await {
            tracing::warn!(%error, "cannot prune expired ACME records");
        }
    }
}
