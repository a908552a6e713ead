//! Chooses the endpoint of an attempt from its health, its load and the placement of the pods behind it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::{Active, EndpointState, Pools, Tried, UpstreamState};
use crate::settings::ReloadableSettings;
use crate::upstream::balance::{Balance, LeastOfTwo, Load, Weighted};
use crate::upstream::placement::RecentPods;
use crate::upstream::{HostId, PodReport, Upstream};

impl Pools {
    /// The endpoint for the next attempt. One that is ejected, or has no stream left, is used only if all
    /// others are out: a guess that it is back beats a sure failure.
    pub(super) fn choose(
        &self,
        upstream: &Arc<Upstream>,
        settings: &ReloadableSettings,
        tried: &Tried,
    ) -> Option<Rc<EndpointState>> {
        let known = self.upstream_state(upstream);
        let states = &known.endpoints;
        let now = self.timers.now();
        for state in states.iter().filter(|state| state.rest.is_over(now)) {
            self.look_for(state, &self.admission.gate(upstream), settings);
        }
        let random = self.next_random();
        let is_available = |i: usize| {
            !states[i].rest.is_on() && !upstream.is_unhealthy(i) && !states[i].http2.is_full()
        };
        let choose = |is_candidate: &dyn Fn(usize) -> bool| {
            let load = |i: usize| Load {
                active: states[i].active.get(),
                excluded: tried.has(&states[i]) || !is_candidate(i),
            };
            match &upstream.weights {
                None => LeastOfTwo.choose(states.len(), load, random),
                Some(weights) => Weighted(weights).choose(states.len(), load, random),
            }
        };
        // During slow start an endpoint takes part in only some of the choices.
        let draw = self.next_random() % 100;
        let is_ready = |i: usize| is_available(i) && draw < states[i].rest.weight(now);
        known
            .pods_to_follow(tried.host, is_ready, now)
            // An endpoint whose node is unknown needs a request to report it.
            .and_then(|pods| {
                choose(&|i| {
                    let state = &states[i];
                    state.node.get().is_none_or(|it| pods.has_one_on(it))
                        && state.keeps_up(now)
                        && is_ready(i)
                })
            })
            .or_else(|| choose(&is_ready))
            .or_else(|| choose(&is_available))
            .or_else(|| choose(&|_| true))
            .map(|i| Rc::clone(&states[i]))
    }

    /// Notes the final response head of an attempt, and the report in it with the time that the request has waited.
    #[inline]
    pub(crate) fn responded(
        &self,
        upstream: &Arc<Upstream>,
        attempt: &Active,
        host: HostId,
        report: Option<(PodReport, Duration)>,
    ) {
        let now = self.timers.now();
        attempt.stop_waiting();
        attempt.state.backlog.responded(now);
        if let Some((report, time)) = report {
            attempt.state.node.set(Some(report.ingress));
            let placement = &self.upstream_state(upstream).placement;
            placement.learn(host, report, time, now);
        }
    }

    /// xorshift64 (Marsaglia, 2003): spreads load; nothing secret hangs on it.
    fn next_random(&self) -> u64 {
        let mut x = self.random.get();
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        self.random.set(x);
        x
    }
}

impl UpstreamState {
    /// A host name's pods, if a ready endpoint beside one of them keeps up.
    fn pods_to_follow(
        &self,
        host: Option<HostId>,
        is_ready: impl Fn(usize) -> bool,
        now: u64,
    ) -> Option<RecentPods> {
        let pods = self.placement.pods_of(host?)?;
        let is_preferred = |(i, state): (usize, &Rc<EndpointState>)| {
            state.node.get().is_some_and(|it| pods.has_one_on(it))
                && state.keeps_up(now)
                && is_ready(i)
        };
        let mut endpoints = self.endpoints.iter().enumerate();
        endpoints.any(is_preferred).then_some(pods)
    }
}

impl EndpointState {
    fn keeps_up(&self, now: u64) -> bool {
        self.backlog.keeps_up(self.active.get(), now)
    }
}
