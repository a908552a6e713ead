//! Joins the zone with the state that its answers depend on.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::hash::BuildHasher as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use anyhow::Context as _;
use config::router::{ServedZone, ZoneRouter};
use foldhash::quality::FixedState;
use hickory_resolver::proto::rr::Name;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::limit::ResponseLimit;
use super::peers::{self, CheckResult, RecentForwarding, RouterHealth, SharedStore};
use super::zone::{Transport, Zone, ZoneState, readiness_name};
use crate::control::Control;
use crate::observe::metrics::Metrics;
use crate::observe::name_server::QueryOutcome;

pub(super) struct Responder {
    zone: Zone,
    config: ServedZone,
    /// What this router asks the others for.
    check_name: Name,
    /// The addresses of the routers that serve.
    addresses: RefCell<Vec<IpAddr>>,
    is_ready: Cell<bool>,
    has_shared_store: bool,
    is_stale: Cell<bool>,
    /// Whether it may have lost its private network, so that its checks say nothing about the other routers.
    is_isolated: Cell<bool>,
    responses: Cell<u64>,
    limit: RefCell<ResponseLimit>,
    control: Arc<Control>,
    metrics: Arc<Metrics>,
}

impl Responder {
    pub(super) fn new(
        config: &ServedZone,
        has_shared_store: bool,
        control: Arc<Control>,
        metrics: Arc<Metrics>,
    ) -> anyhow::Result<Self> {
        let own = config
            .routers
            .iter()
            .find(|it| config.addresses.contains(&it.check));
        Ok(Self {
            check_name: readiness_name(
                config,
                own.context("`dns.routers` does not list this router")?,
            )?,
            zone: Zone::new(config)?,
            config: config.clone(),
            addresses: RefCell::new(peers::serving_addresses(&config.routers, &[])),
            is_ready: Cell::new(false),
            has_shared_store,
            is_stale: Cell::new(false),
            is_isolated: Cell::new(false),
            responses: Cell::new(0),
            limit: RefCell::new(ResponseLimit::new(Instant::now())),
            control,
            metrics,
        })
    }

    pub(super) fn respond_over_udp(&self, query: &[u8], source: IpAddr) -> Option<Vec<u8>> {
        // Queries with a router's address as their forged source must not use up the limit of its health checks.
        let is_router = self.config.routers.iter().any(|it| it.check.ip() == source);
        match is_router || self.limit.borrow_mut().admits(source, Instant::now()) {
            true => self.respond(query, Transport::Udp),
            false => self.respond(query, Transport::LimitedUdp),
        }
    }

    pub(super) fn respond(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let snapshot = self.control.published().load();
        let state = ZoneState {
            addresses: &self.addresses.borrow(),
            rotation: rotation(self.responses.replace(self.responses.get().wrapping_add(1))),
            is_ready: self.is_ready.get(),
            challenges: &snapshot.challenges,
            is_stale: self.is_stale.get(),
        };
        let response = self.zone.respond(query, transport, &state);
        let outcome = response
            .as_ref()
            .map_or(QueryOutcome::Invalid, |it| it.outcome);
        self.metrics.name_server.count(outcome);
        response.map(|it| it.bytes)
    }

    /// Checks every router once per interval, and updates the addresses with each result.
    pub(super) async fn check_routers(&self, is_ready: impl Fn() -> bool) -> Infallible {
        let routers = &self.config.routers;
        let mut health = vec![RouterHealth::default(); routers.len()];
        let mut rounds = interval(peers::INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_disabled = false;
        let (mut forwarding, mut counted) = (RecentForwarding::default(), (0, 0));
        loop {
            rounds.tick().await;
            self.is_ready
                .set(!std::mem::take(&mut is_disabled) && is_ready());
            let store = &self.metrics.registry.follow;
            self.is_stale
                .set(store.stale_for(SystemTime::now()).is_some());
            let mut checks = JoinSet::new();
            for (index, router) in routers.iter().enumerate() {
                if self.config.addresses.contains(&router.check) {
                    self.record(&mut health, index, CheckResult::of(self.is_ready.get()));
                } else {
                    let check = peers::check(router.check, self.check_name.clone());
                    checks.spawn_local(async move { (index, check.await) });
                }
            }
            let store = match (self.has_shared_store, self.is_stale.get()) {
                (false, _) => SharedStore::Absent,
                (true, false) => SharedStore::Reachable,
                (true, true) => SharedStore::Unreachable,
            };
            let mut is_alone = !checks.is_empty();
            while let Some(Ok((index, report))) = checks.join_next().await {
                is_disabled |= report.disables_asker && routers[index].enabled;
                is_alone &= report.result == CheckResult::NoResponse;
                self.record(&mut health, index, report.result);
            }
            let (forwarded, failed) = self.metrics.forwarded_and_failed();
            let before = std::mem::replace(&mut counted, (forwarded, failed));
            forwarding = match is_alone {
                true => forwarding.after(
                    forwarded.saturating_sub(before.0),
                    failed.saturating_sub(before.1),
                ),
                false => RecentForwarding::default(),
            };
            forwarding = forwarding.unless_witnessed(store);
            let is_isolated = is_alone && forwarding.suggests_isolation(store);
            if !self.is_isolated.replace(is_isolated) && is_isolated {
                tracing::warn!(
                    "no other router responds and this one may be isolated, so the DNS records list all routers"
                );
            }
        }
    }

    fn record(&self, health: &mut [RouterHealth], index: usize, result: CheckResult) {
        let routers = &self.config.routers;
        let before = health[index];
        health[index] = before.after(result);
        let ZoneRouter { name_server, .. } = &routers[index];
        match (before.serves(), health[index].serves()) {
            (false, true) => tracing::info!(
                router = name_server.as_str(),
                "router added to the DNS records"
            ),
            (true, false) => tracing::warn!(
                router = name_server.as_str(),
                ?result,
                "router removed from the DNS records"
            ),
            _ => {}
        }
        let known = if self.is_isolated.get() {
            &[]
        } else {
            &*health
        };
        *self.addresses.borrow_mut() = peers::serving_addresses(routers, known);
        let enabled = routers
            .iter()
            .zip(&*health)
            .filter(|(router, _)| router.enabled);
        let serving = enabled.filter(|(_, health)| health.serves()).count();
        self.metrics
            .name_server
            .set_routers(serving, routers.len() - serving);
    }
}

/// A plain count would give the same order to every client that asks for as many types as there are addresses.
fn rotation(response: u64) -> usize {
    FixedState::default().hash_one(response) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_comes_first_however_many_types_a_lookup_asks_for() {
        for (addresses, types) in [(2, 1), (2, 2), (3, 3), (4, 2)] {
            let firsts = (0..600).map(|lookup| rotation(lookup * types) % addresses);
            let share = firsts.filter(|it| *it == 0).count() * addresses;
            assert!((450..750).contains(&share), "{addresses}, {types}: {share}");
        }
    }
}
