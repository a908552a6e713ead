//! Resolves the DNS names of endpoints again when their TTL expires.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::net::HostName;
use tokio::task::JoinSet;

use super::Control;
use super::resolver::{Addresses, Found, MOST_AT_ONCE, Resolver};
use crate::limits::{fair_order, is_within_share, may_log};
use crate::observe::metrics::Metrics;

/// How often lookups are started and their results published.
const PERIOD: Duration = Duration::from_millis(500);

/// How long after a failure a name is looked up again.
const RETRY: Duration = Duration::from_secs(5);

/// When each name is due. Pure.
#[derive(Default)]
struct Schedule(HashMap<HostName, Entry>);

struct Entry {
    due: Instant,
    /// The tenant that pays for the lookup in progress.
    running: Option<Arc<str>>,
    /// Why the last lookup failed.
    error: Option<String>,
}

/// Runs for as long as the runtime does. A name that fails keeps its last good addresses.
pub async fn refresh_names(control: Arc<Control>, metrics: Arc<Metrics>) {
    let mut schedule = Schedule::default();
    let mut lookups: JoinSet<(Result<Found, String>, HostName)> = JoinSet::new();
    loop {
        tokio::time::sleep(PERIOD).await;
        let (files, now) = (control.files(), Instant::now());
        schedule.follow(&files.addresses, now);
        let mut changed = Addresses::new();
        while let Some(finished) = lookups.try_join_next() {
            let Ok((result, name)) = finished else {
                continue;
            };
            let tenant = schedule
                .0
                .get(&name)
                .and_then(|it| it.running.clone())
                .unwrap_or_default();
            let is_news = schedule.finished(
                &name,
                result.as_ref().map(|it| it.ttl).map_err(String::clone),
                now,
            );
            match result {
                Ok(Found { addresses, .. }) => {
                    if is_news && may_log(&tenant) {
                        tracing::info!(%tenant, %name, "endpoint name resolves again");
                    }
                    if files
                        .addresses
                        .get(&name)
                        .is_some_and(|it| *it != addresses)
                    {
                        if may_log(&tenant) {
                            tracing::info!(%tenant, %name, ?addresses, "endpoint name has new addresses");
                        }
                        changed.insert(name, addresses);
                    }
                }
                Err(error) if is_news && may_log(&tenant) => {
                    tracing::warn!(%tenant, %name, error, "cannot resolve an endpoint name; keeping its last good addresses");
                }
                Err(_) => {}
            }
        }
        metrics
            .control
            .names_failing
            .store(Arc::new(schedule.failing()));
        if !changed.is_empty() {
            let control = Arc::clone(&control);
            let _ = tokio::task::spawn_blocking(move || control.apply_addresses(&changed)).await;
        }
        if files.addresses.is_empty() {
            continue;
        }
        let users = files
            .upstreams()
            .flat_map(|it| it.names().map(|name| (&it.tenant, name)));
        let due = schedule.take_due(users, now, MOST_AT_ONCE - lookups.len());
        if !due.is_empty() {
            // A new one each time follows changes of /etc/resolv.conf, /etc/hosts and `name_servers`.
            let resolver = Resolver::new(&control.published().load().settings.name_servers);
            for name in due {
                let resolver = resolver.clone();
                lookups.spawn(async move { (resolver.look_up(&name).await, name) });
            }
        }
    }
}

impl Schedule {
    /// Tracks these names and no others. A new one is due at once.
    fn follow(&mut self, names: &Addresses, now: Instant) {
        self.0
            .retain(|name, it| it.running.is_some() || names.contains_key(name));
        for name in names.keys() {
            self.0.entry(name.clone()).or_insert(Entry {
                due: now,
                running: None,
                error: None,
            });
        }
    }

    /// The names to look up in `free` slots, within the share of a tenant that uses them. Of one tenant's names, those that
    /// failed last time come last, since they may be slow.
    fn take_due<'a>(
        &mut self,
        users: impl Iterator<Item = (&'a Arc<str>, &'a HostName)>,
        now: Instant,
        free: usize,
    ) -> Vec<HostName> {
        let mut held = HashMap::<Arc<str>, usize>::new();
        for tenant in self.0.values().filter_map(|it| it.running.clone()) {
            *held.entry(tenant).or_default() += 1;
        }
        let mut due = Vec::from_iter(users.filter(|(_, name)| self.0[*name].due <= now));
        due.sort_by_cached_key(|(_, name)| {
            let entry = &self.0[*name];
            (entry.running.is_none(), entry.error.is_some(), entry.due)
        });
        let mut started = Vec::new();
        for (_, (tenant, name)) in fair_order(due.into_iter().map(|it| (it.0, 1, it))) {
            let own = held.entry(Arc::clone(tenant)).or_default();
            if is_within_share(*own, started.len(), free)
                && let Some(entry) = self.0.get_mut(name).filter(|it| it.running.is_none())
            {
                entry.running = Some(Arc::clone(tenant));
                *own += 1;
                started.push(name.clone());
            }
        }
        started
    }

    /// Notes a result: its TTL, or an error. True if the name starts or stops failing.
    fn finished(
        &mut self,
        name: &HostName,
        result: Result<Duration, String>,
        now: Instant,
    ) -> bool {
        self.0.get_mut(name).is_some_and(|entry| {
            let is_news = entry.error.is_some() != result.is_err();
            *entry = Entry {
                due: now + *result.as_ref().unwrap_or(&RETRY),
                running: None,
                error: result.err(),
            };
            is_news
        })
    }

    /// The names whose last lookup failed, with the errors.
    fn failing(&self) -> Vec<(HostName, String)> {
        self.0
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), it.error.clone()?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_due_after_its_ttl_and_sooner_after_a_failure() {
        let [good, bad] = ["good.test", "bad.test"].map(|it| HostName::parse(it).unwrap());
        let (start, tenant) = (Instant::now(), Arc::from("acme"));
        let due = |schedule: &mut Schedule, seconds, free| {
            schedule.take_due(
                [(&tenant, &good), (&tenant, &bad)].into_iter(),
                start + Duration::from_secs(seconds),
                free,
            )
        };
        let mut schedule = Schedule::default();
        schedule.follow(&[&good, &bad].map(|it| (it.clone(), vec![])).into(), start);
        assert_eq!(due(&mut schedule, 0, 9).len(), 2);
        assert_eq!(due(&mut schedule, 99, 9), [], "both are running");

        assert!(!schedule.finished(&good, Ok(Duration::from_secs(30)), start));
        assert!(schedule.finished(&bad, Err("timeout".into()), start));
        assert_eq!(due(&mut schedule, 4, 9), []);
        assert_eq!(due(&mut schedule, 29, 9), std::slice::from_ref(&bad));
        assert!(
            !schedule.finished(&bad, Err("timeout".into()), start),
            "reported once"
        );
        assert_eq!(due(&mut schedule, 30, 1), [good]);

        assert_eq!(schedule.failing(), [(bad, "timeout".into())]);
        schedule.follow(&Addresses::new(), start);
        assert_eq!(schedule.failing(), []);
    }

    #[test]
    fn unanswered_names_do_not_hold_up_another_tenants_name() {
        let names =
            Vec::from_iter((0..256).map(|it| HostName::parse(&format!("n{it}.test")).unwrap()));
        let (now, [greedy, neighbour]) = (Instant::now(), ["acme", "globex"].map(Arc::from));
        let mut schedule = Schedule::default();
        schedule.follow(&names.iter().map(|it| (it.clone(), vec![])).collect(), now);
        let users = names.iter().map(|it| (&greedy, it));
        let free = MOST_AT_ONCE - schedule.take_due(users.clone(), now, MOST_AT_ONCE).len();
        // Even one that the first tenant lists too.
        assert_eq!(
            schedule.take_due(users.chain([(&neighbour, &names[255])]), now, free),
            names[255..]
        );
    }
}
