//! Carries the request limits of tenants and upstreams across an upgrade.
//!
//! The old process lists the counters that are in use. Then it reports their requests in flight until those have ended.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;

use super::channel::{Channel, Message, Used};
use crate::limits::traffic::nanoseconds;
use crate::route::snapshot::Snapshot;
use crate::upstream::Upstream;

/// Keeps the list within the channel's longest message.
const MAX_COUNTERS: usize = 20_000;
const REPORT_INTERVAL: Duration = Duration::from_millis(20);

/// The arguments of [`Upstream::usage_at`].
type Counter = (Arc<Upstream>, usize);

/// The old process's counters, in the order of its list.
pub(super) struct Outgoing(Vec<Counter>);

/// The same counters in the new process, if it has them, each with the old one's requests. Dropping it releases those.
#[derive(Default)]
pub(super) struct Inherited(Vec<(Option<Counter>, u32)>);

impl Outgoing {
    pub(super) fn list(snapshot: &Snapshot) -> (Self, Vec<Used>) {
        let (mut counters, mut list, mut seen, now) =
            (Vec::new(), Vec::new(), HashSet::new(), nanoseconds());
        for route in snapshot.routes.iter() {
            let upstream = &route.upstream;
            for level in 0..=usize::from(upstream.usage.get().is_some()) {
                let usage = upstream.usage_at(level);
                let (requests, refill_ns) = (
                    usage.requests.taken(),
                    usage.rate.full_at().saturating_sub(now),
                );
                if (requests, refill_ns) != (0, 0)
                    && list.len() < MAX_COUNTERS
                    && seen.insert(std::ptr::from_ref(usage))
                {
                    counters.push((Arc::clone(upstream), level));
                    list.push(Used {
                        tenant: upstream.tenant.to_string(),
                        host: (level == 1).then(|| route.host.to_string()),
                        requests,
                        refill_ns,
                    });
                }
            }
        }
        (Self(counters), list)
    }

    /// Reports on a thread of its own. The end of the channel means that no request is left.
    pub(super) fn report(self, channel: &Channel) {
        in_background(channel, move |mut channel| {
            let mut reported = Vec::new();
            loop {
                let requests = Vec::from_iter(
                    self.0
                        .iter()
                        .map(|(upstream, level)| upstream.usage_at(*level).requests.taken()),
                );
                if requests.iter().all(|it| *it == 0) {
                    return;
                }
                if requests != reported {
                    reported.clone_from(&requests);
                    if channel.send(&Message::InFlight { requests }).is_err() {
                        return;
                    }
                }
                std::thread::sleep(REPORT_INTERVAL);
            }
        });
    }
}

impl Inherited {
    pub(super) fn new(list: &[Used], snapshot: &Snapshot) -> Self {
        let mut wanted = HashMap::<&str, HashMap<Option<String>, usize>>::new();
        for (index, used) in list.iter().enumerate() {
            wanted
                .entry(&used.tenant)
                .or_default()
                .insert(used.host.clone(), index);
        }
        let mut inherited = Self(vec![(None, 0); list.len()]);
        for route in snapshot.routes.iter() {
            let upstream = &route.upstream;
            let Some(hosts) = wanted
                .get_mut(&*upstream.tenant)
                .filter(|it| !it.is_empty())
            else {
                continue;
            };
            for (level, host) in [None, Some(route.host.to_string())].iter().enumerate() {
                if let Some(index) = hosts.remove(host) {
                    upstream
                        .usage_at(level)
                        .rate
                        .inherit(list[index].refill_ns, nanoseconds());
                    inherited.0[index].0 = Some((Arc::clone(upstream), level));
                }
            }
        }
        inherited.set(list.iter().map(|it| it.requests));
        inherited
    }

    /// Applies the old process's reports on a thread of its own.
    pub(super) fn follow(mut self, channel: &Channel) {
        in_background(channel, move |mut channel| {
            loop {
                match channel.receive() {
                    Ok(Message::InFlight { requests }) => self.set(requests),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    _ => return,
                }
            }
        });
    }

    fn set(&mut self, requests: impl IntoIterator<Item = u32>) {
        for ((counter, held), requests) in self.0.iter_mut().zip(requests) {
            if let Some((upstream, level)) = counter {
                upstream
                    .usage_at(*level)
                    .requests
                    .adjust(std::mem::replace(held, requests), requests);
            }
        }
    }
}

impl Drop for Inherited {
    fn drop(&mut self) {
        self.set(std::iter::repeat(0));
    }
}

fn in_background(channel: &Channel, job: impl FnOnce(Channel) + Send + 'static) {
    let thread = std::thread::Builder::new().name("upgrade".to_owned());
    if let Err(error) = channel.try_clone().and_then(|it| thread.spawn(|| job(it))) {
        tracing::warn!(%error, "cannot count the old process's requests against the limits");
    }
}
