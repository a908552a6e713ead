//! The loop that plans, starts jobs and reports the status.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::route::HostMatch;
use registry::acme::Ca;
use registry::claims::zone_covers;
use registry::store::Revision;
use registry_client::jitter::fraction;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::Client;
use super::context::{Context, now};
use super::error::AcmeError;
use super::follow::{Connection, Known, follow};
use super::job::{self, Report};
use super::outcome::note_outage;
use super::schedule::{Job, Plan, Rules};
use super::serve::Server;
use super::wanted::{Wanted, abandoned, wanted};
use super::{account, dns_watch, status};
use crate::observe::acme::{AcmeStatus, NameStatus};

/// The least time between two plans. A plan over very many routes rests 20 times as long as it took.
const TICK: Duration = Duration::from_millis(250);
/// The longest such rest: a plan also takes long when the host stalls or is suspended.
const LONGEST_REST: Duration = Duration::from_secs(5);
/// The longest time between two plans, in seconds: the status also changes as certificates age.
const REFRESH: u64 = 60;
/// Between two prunings of the store.
const PRUNING: Duration = Duration::from_secs(24 * 3600);

struct Manager {
    context: Arc<Context>,
    known: watch::Receiver<Known>,
    jobs: JoinSet<(Wanted, Report)>,
    running: BTreeMap<Wanted, Job>,
    rules: Rules,
    /// The snapshot's generation and the registry's revision at the last plan.
    planned: Option<(u64, Revision)>,
    /// When the last plan is out of date even if nothing changes.
    until: u64,
}

pub(super) async fn run(context: Arc<Context>, server: Server) {
    let (sender, known) = watch::channel(Known::default());
    let mut rules = Rules::new(context.config.limits, now());
    rules.fallback_after = context
        .config
        .fallback
        .as_ref()
        .map(|it| it.after.as_secs());
    let manager = Manager {
        context: Arc::clone(&context),
        known,
        jobs: JoinSet::new(),
        running: BTreeMap::new(),
        rules,
        planned: None,
        until: 0,
    };
    let until_replaced = async {
        manager.run().await;
        // A router that is stopping still answers challenges. A replaced one must leave the cache to its successor.
        if context.control.is_draining() {
            pending::<()>().await;
        }
    };
    tokio::select! {
        () = until_replaced => pending().await,
        never = follow(&context, server, &sender) => match never {},
        never = dns_watch::run(&context, sender.subscribe()) => match never {},
        never = maintain(&context) => match never {},
    }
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

    fn note(&mut self, report: Report) {
        let (outages, now) = (&mut self.rules.outages, now());
        self.until = now;
        match report {
            Ok(working) => outages.retain(|ca, _| Some(*ca) != working),
            Err((ca, setback)) => {
                if note_outage(outages, ca, &setback, now, fraction()) {
                    let retry_in_seconds = outages[&ca].until - now;
                    let (ca, error) = (self.context.ca(ca).directory, setback.error);
                    tracing::error!(ca, error, retry_in_seconds, "cannot order certificates");
                }
            }
        }
    }

    async fn plan(&mut self) {
        let known = self.known.borrow_and_update().clone();
        let (connection, records) = (known.connection.clone(), Arc::clone(&known.records));
        let (context, running) = (Arc::clone(&self.context), self.running.clone());
        let (rules, now) = (self.rules.clone(), now());
        let planning =
            tokio::task::spawn_blocking(move || survey(&context, &rules, &known, &running, now));
        let (plan, names) = planning.await.expect("planning does not panic");
        let waits = self.rules.outages.values().chain(records.pauses.values());
        let ends = waits.map(|it| it.until).filter(|until| now < *until);
        self.until = ends.fold(plan.until.min(now + REFRESH), u64::min);
        if connection == Connection::Following && !self.context.is_retired() {
            if plan.jobs.is_empty() && self.running.is_empty() {
                // The work is done, or no longer needed. The outage's start is kept, so that the next
                // name need not wait for the fallback CA again.
                let over = self.rules.outages.values_mut().filter(|it| it.until <= now);
                over.for_each(|it| it.count = 0);
            }
            plan.jobs.into_iter().for_each(|job| self.start(job));
        }
        let error = match connection {
            Connection::Lost(error) => Some(error),
            _ => status::outage(&self.rules, &records, now),
        };
        self.context
            .metrics
            .acme
            .set_status(AcmeStatus { error, names });
    }

    fn start(&mut self, (job, wanted): (Job, Wanted)) {
        self.running.insert(wanted.clone(), job);
        let (context, rules) = (Arc::clone(&self.context), self.rules.clone());
        self.jobs.spawn(async move {
            let result = job::run(&context, &rules, job, &wanted).await;
            (wanted, result)
        });
    }
}

/// The jobs to start, and the state of every name.
fn survey(
    context: &Context,
    rules: &Rules,
    known: &Known,
    running: &BTreeMap<Wanted, Job>,
    now: u64,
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
    let is_expected = |rule: &_| context.control.expects_route(rule, now);
    let mut wanted = wanted(&snapshot, &context.config, now, in_zone, is_expected);
    let status = |it| status::of(it, rules, known, &snapshot.automatic, now);
    let names = wanted.iter().map(status).collect();
    wanted.extend(abandoned(&wanted, &known.records));
    (rules.plan(&wanted, &known.records, running, now), names)
}

async fn maintain(context: &Context) -> Infallible {
    loop {
        tokio::time::sleep(PRUNING.mul_f64(0.5 + fraction())).await;
        let pruned = async {
            // It verifies the clock.
            Client::new(context.ca(Ca::Primary))?.directory().await?;
            anyhow::Ok(context.ledger()?.prune(now()).await?)
        };
        if let Err(error) = pruned.await {
            tracing::warn!(%error, "cannot prune expired ACME records");
        }
        if context.config.fallback.is_some()
            && let Err(error) = open_fallback_account(context).await
        {
            tracing::error!(error = error.line(), "cannot use the fallback CA");
        }
    }
}

/// The fallback CA may get no order for years. This reveals wrong settings before an outage does,
/// and takes its account through a rotation of `acme.encryption_key`.
async fn open_fallback_account(context: &Context) -> Result<(), AcmeError> {
    let (ca, ledger) = (context.ca(Ca::Fallback), context.ledger_of(Ca::Fallback)?);
    let client = Client::new(ca).map_err(AcmeError::other)?;
    account::open(context, ca, &ledger, &client).await.map(drop)
}
