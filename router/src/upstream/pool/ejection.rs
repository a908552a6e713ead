//! Passive health checks: the results of requests eject endpoints, and a probe lets them return.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use config::route::UpstreamProtocol;
use config::router::Timeouts;

use super::{Active, EndpointState, Idle, Pools};
use crate::limits::may_log;
use crate::observe::metrics::Connect;
use crate::settings::ReloadableSettings;
use crate::upstream::admission::Gate;
use crate::upstream::connect::{ConnectError, connect_to_check};
use crate::upstream::{HostId, Upstream};

/// What one attempt says about its endpoint. The texts are reasons for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It served the request.
    Served,
    /// The request failed, but the request or the application behind the endpoint may be the cause.
    Suspect(&'static str),
    /// The endpoint failed.
    Failed(&'static str),
    /// Nothing: the client ended the attempt.
    Unknown,
}

impl Pools {
    /// The IDs of the endpoints that this worker has ejected.
    pub(crate) fn ejected(&self) -> Vec<u64> {
        let endpoints = self.endpoints.borrow();
        let ejected = endpoints.iter().filter(|(_, state)| state.rest.is_on());
        ejected.map(|(id, _)| *id).collect()
    }

    /// Applies the result of an attempt to its endpoint.
    pub(crate) fn report(
        &self,
        upstream: &Arc<Upstream>,
        attempt: &Active,
        host: HostId,
        verdict: Verdict,
        settings: &ReloadableSettings,
    ) {
        let (state, timeouts) = (&attempt.state, &settings.timeouts);
        let later = |after| self.timers.later(after);
        if verdict != Verdict::Unknown {
            upstream.count_attempt(verdict != Verdict::Served);
            state.blame_expires.set(later(timeouts.upstream_idle));
        }
        let blame = || {
            self.has_suspects.set(true);
            self.upstream_state(upstream).placement.forget(host);
            state.blame.failed(host)
        };
        let reason = match verdict {
            Verdict::Served => {
                // A request from before the ejection proves nothing about the endpoint now.
                if attempt.while_ejected {
                    state.rest.end(self.timers.now(), timeouts.slow_start);
                }
                state.blame.served(host);
                if self.has_suspects.get() && upstream.endpoints.len() > 1 {
                    self.upstream_state(upstream)
                        .endpoints
                        .iter()
                        .for_each(|it| it.blame.served_elsewhere(host));
                }
                return state.rest.served();
            }
            Verdict::Unknown => return,
            // Ejecting the only endpoint would change nothing.
            _ if upstream.endpoints.len() == 1 => return,
            Verdict::Suspect(reason) => {
                let (is_repeated, is_at_fault) = (state.rest.suspect(later), blame());
                if !(is_repeated && is_at_fault && self.can_spare(state, upstream)) {
                    return;
                }
                reason
            }
            Verdict::Failed(reason) if blame() => reason,
            Verdict::Failed(_) => return,
        };
        if self.rest(state, timeouts.ejection) && may_log(&state.endpoint.tenant) {
            let (tenant, endpoint) = (&*upstream.tenant, state.endpoint.address);
            tracing::warn!(tenant, %endpoint, reason, "endpoint ejected after failed requests");
        }
    }

    /// Whether half of the upstream's weight stays available without this endpoint. If another endpoint serves what it
    /// fails, half of the endpoints are enough.
    fn can_spare(&self, spared: &Rc<EndpointState>, upstream: &Arc<Upstream>) -> bool {
        let states = &self.upstream_state(upstream).endpoints;
        let weights = upstream
            .weights
            .as_ref()
            .filter(|_| !spared.blame.is_proven());
        let weight = |at: usize| weights.map_or(1, |it| u32::from(it[at]));
        let stays = |at: &usize| {
            !Rc::ptr_eq(&states[*at], spared)
                && !states[*at].rest.is_on()
                && !upstream.is_unhealthy(*at)
        };
        2 * (0..states.len()).filter(stays).map(weight).sum::<u32>()
            >= (0..states.len()).map(weight).sum()
    }

    /// Looks whether an endpoint is back, by a connection that no client waits for.
    pub(super) fn look_for(
        &self,
        state: &Rc<EndpointState>,
        gate: &Gate,
        settings: &ReloadableSettings,
    ) {
        let Some(descriptor) = gate.spare_descriptor(settings) else {
            return;
        };
        state.rest.look();
        let Timeouts {
            connect: within,
            ejection,
            slow_start,
            upstream_idle,
            ..
        } = settings.timeouts;
        let state = Rc::clone(state);
        let (timers, metrics) = (Rc::clone(&self.timers), Arc::clone(&self.metrics));
        tokio::task::spawn_local(async move {
            match connect_to_check(&state.endpoint, within).await {
                Ok(stream) => {
                    metrics.upstream_connect(Connect::Ok);
                    state.rest.end(timers.now(), slow_start);
                    if state.endpoint.protocol == UpstreamProtocol::Http1 {
                        let expires = timers.later(upstream_idle);
                        state.idle.borrow_mut().push(Idle {
                            stream,
                            receive_buffer: Default::default(),
                            descriptor,
                            since: timers.now(),
                            expires,
                        });
                    }
                }
                Err(error) => {
                    metrics.upstream_connect(outcome(&error));
                    let later = |after| timers.later(after);
                    state.rest.begin(ejection, timers.now(), later);
                }
            }
        });
    }

    /// Notes that `state` could not be connected to: it rests.
    pub(crate) fn failed(&self, state: &EndpointState, error: &ConnectError, rest: Duration) {
        self.metrics.upstream_connect(outcome(error));
        if self.rest(state, rest) && may_log(&state.endpoint.tenant) {
            tracing::warn!(
                tenant = &*state.endpoint.tenant,
                endpoint = %state.endpoint.address,
                %error,
                rest_ms = rest.as_millis() as u64,
                "endpoint ejected: cannot connect"
            );
        }
    }

    /// Notes that the host of `state` has left a connection without acknowledging anything: it
    /// rests.
    pub(crate) fn lost(&self, state: &EndpointState, rest: Duration) {
        if self.rest(state, rest) && may_log(&state.endpoint.tenant) {
            tracing::warn!(
                tenant = &*state.endpoint.tenant,
                endpoint = %state.endpoint.address,
                rest_ms = rest.as_millis() as u64,
                "endpoint ejected: its host does not acknowledge packets"
            );
        }
        state.http2.close();
    }

    /// Passes it over for a while, and closes its unused connections, which very likely are as
    /// dead. True if it was not passed over before.
    fn rest(&self, state: &EndpointState, rest: Duration) -> bool {
        state.idle.borrow_mut().clear();
        let later = |after| self.timers.later(after);
        let begins = state.rest.begin(rest, self.timers.now(), later);
        if begins {
            self.metrics.endpoint_rests.increment();
        }
        begins
    }
}

/// How an attempt that failed is counted.
fn outcome(error: &ConnectError) -> Connect {
    match error {
        ConnectError::Timeout => Connect::Timeout,
        _ => Connect::Failed,
    }
}
