//! Resolves the DNS names of endpoints again when their TTL expires.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::net::HostName;
use tokio::task::JoinSet;

use super::Control;
use super::resolver::{Addresses, Found, MOST_AT_ONCE, Resolver};
use crate::observe::metrics::Metrics;

/// How often lookups are started and their results published.
const PERIOD: Duration = Duration::from_millis(500);

/// How long after a failure a name is looked up again.
const RETRY: Duration = Duration::from_secs(5);

/// When each name is due. Pure.
#[derive(Default)]
struct Schedule(HashMap<HostName, Entry>);

struct Entry {
    /// `None` while a lookup runs.
    due: Option<Instant>,
    is_failing: bool,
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
            let is_news = schedule.finished(&name, result.as_ref().ok().map(|it| it.ttl), now);
            match result {
                Ok(Found { addresses, .. }) => {
                    if is_news {
                        tracing::info!(%name, "endpoint name resolves again");
                    }
                    if files
                        .addresses
                        .get(&name)
                        .is_some_and(|it| *it != addresses)
                    {
                        tracing::info!(%name, ?addresses, "endpoint name has new addresses");
                        changed.insert(name, addresses);
                    }
                }
                Err(error) if is_news => {
                    tracing::warn!(%name, error, "cannot resolve an endpoint name; keeping its last good addresses");
                }
                Err(_) => {}
            }
        }
        metrics.control.names_failing(schedule.failing());
        if !changed.is_empty() {
            let control = Arc::clone(&control);
            let _ = tokio::task::spawn_blocking(move || control.apply_addresses(&changed)).await;
        }
        let due = schedule.take_due(now, MOST_AT_ONCE - lookups.len());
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
        self.0.retain(|name, _| names.contains_key(name));
        for name in names.keys() {
            self.0.entry(name.clone()).or_insert(Entry {
                due: Some(now),
                is_failing: false,
            });
        }
    }

    /// At most `most` names to look up now. Those that failed last time come last, since they may be slow.
    fn take_due(&mut self, now: Instant, most: usize) -> Vec<HostName> {
        let is_due = |entry: &Entry| entry.due.is_some_and(|due| due <= now);
        let mut due: Vec<_> = self.0.iter_mut().filter(|it| is_due(it.1)).collect();
        due.sort_unstable_by_key(|(_, entry)| (entry.is_failing, entry.due));
        let start = |(name, entry): (&HostName, &mut Entry)| {
            entry.due = None;
            name.clone()
        };
        due.into_iter().take(most).map(start).collect()
    }

    /// Notes a result: its TTL, or `None` for a failure. True if the name starts or stops failing.
    fn finished(&mut self, name: &HostName, ttl: Option<Duration>, now: Instant) -> bool {
        self.0.get_mut(name).is_some_and(|entry| {
            entry.due = Some(now + ttl.unwrap_or(RETRY));
            std::mem::replace(&mut entry.is_failing, ttl.is_none()) != ttl.is_none()
        })
    }

    fn failing(&self) -> u64 {
        self.0.values().filter(|it| it.is_failing).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_due_after_its_ttl_and_sooner_after_a_failure() {
        let [good, bad] = ["good.test", "bad.test"].map(|it| HostName::parse(it).unwrap());
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut schedule = Schedule::default();
        schedule.follow(&[&good, &bad].map(|it| (it.clone(), vec![])).into(), start);
        assert_eq!(schedule.take_due(start, 9).len(), 2);
        assert_eq!(schedule.take_due(at(99), 9), [], "both are running");

        assert!(!schedule.finished(&good, Some(Duration::from_secs(30)), start));
        assert!(schedule.finished(&bad, None, start));
        assert_eq!(schedule.take_due(at(4), 9), []);
        assert_eq!(schedule.take_due(at(29), 9), std::slice::from_ref(&bad));
        assert!(!schedule.finished(&bad, None, start), "reported once");
        assert_eq!(schedule.take_due(at(30), 1), [good]);

        assert_eq!(schedule.failing(), 1);
        schedule.follow(&Addresses::new(), start);
        assert_eq!(schedule.failing(), 0);
    }
}
