//! Ends a relay or a tunnel whose route has been deleted, or no longer admits its client.
//!
//! A session may outlive its route in one case: a registry route disappears when its lease expires or its endpoints fail
//! their checks, and the session may still work. Such a route counts as deleted only when its tenant has lost the name.

use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::failure::Failure;
use super::policy;
use crate::route::{Origin, RouteTable, RouteTarget};
use crate::timers::Timer;
use crate::worker::Worker;

/// How long a route must stay away. An editor may replace a route file in two steps.
const DELETION_GRACE: Duration = Duration::from_secs(2);

/// The route and the client address with which a session was admitted.
pub(super) struct Admission {
    route: Arc<RouteTarget>,
    client: IpAddr,
    /// Whether the route's tenant had a zone of its own for the name.
    was_owned: bool,
    /// The generation of the snapshot that was last checked.
    checked_generation: Cell<u64>,
    is_missing: Cell<bool>,
    /// The worker wakes it for each new snapshot. It expires when a missing route has had its grace.
    timer: Timer,
}

#[derive(Debug, PartialEq, Eq)]
enum Standing {
    Admitted,
    Rejected(&'static str),
    Deleted,
}

impl Admission {
    pub(super) fn new(route: &Arc<RouteTarget>, client: IpAddr, worker: &Worker) -> Self {
        Self {
            route: Arc::clone(route),
            client,
            was_owned: is_owned(route, &worker.snapshot().unavailable),
            checked_generation: Cell::new(worker.announced_generation()),
            is_missing: Cell::new(false),
            timer: worker.session_timers.timer(),
        }
    }

    /// Ready when the session must end.
    pub(super) fn poll_revoked(&self, worker: &Worker, cx: &mut Context<'_>) -> Poll<Failure> {
        let generation = worker.announced_generation();
        let has_changed = self.checked_generation.replace(generation) != generation;
        let is_grace_over = self.timer.poll_expired(cx).is_ready();
        if !has_changed && !is_grace_over {
            return Poll::Pending;
        }
        let snapshot = worker.snapshot();
        match standing(
            &self.route,
            self.client,
            self.was_owned,
            &snapshot.routes,
            &snapshot.unavailable,
        ) {
            Standing::Rejected(reason) => return Poll::Ready(Failure::Revoked(reason)),
            Standing::Deleted if is_grace_over => {
                return Poll::Ready(Failure::Revoked("route-deleted"));
            }
            Standing::Deleted => {
                if !self.is_missing.replace(true) {
                    self.timer.set(DELETION_GRACE);
                }
            }
            Standing::Admitted => {
                self.is_missing.set(false);
                self.timer.clear();
            }
        }
        // An expired timer has not kept the waker.
        let _ = self.timer.poll_expired(cx);
        Poll::Pending
    }
}

/// What the current routes and zones say about a session of `route`. Pure.
fn standing(
    route: &RouteTarget,
    client: IpAddr,
    was_owned: bool,
    routes: &RouteTable,
    zones: &RouteTable,
) -> Standing {
    match routes.get(&route.host) {
        Some(current) if current.upstream.tenant != route.upstream.tenant => Standing::Deleted,
        Some(current) => match policy::check_client(&current.policy, client) {
            Ok(()) => Standing::Admitted,
            Err(answer) => Standing::Rejected(answer.reason),
        },
        None if route.origin != Origin::Registry => Standing::Deleted,
        None if was_owned && !is_owned(route, zones) => Standing::Deleted,
        None => Standing::Admitted,
    }
}

/// Whether one of the tenant's exclusive zones covers the route's name.
fn is_owned(route: &RouteTarget, zones: &RouteTable) -> bool {
    // A zone's star stands for any number of labels.
    let name = route.host.without_star();
    let wider = name
        .match_indices(['-', '.'])
        .filter_map(|(at, _)| zones.get_suffix(&name[at..]));
    let mut covering = zones.get(&route.host).into_iter().chain(wider);
    covering.any(|zone| zone.upstream.tenant == route.upstream.tenant)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::tests::registry_route;

    #[test]
    fn a_registry_route_is_deleted_only_when_its_tenant_has_lost_the_name() {
        let table = |rules: &[(&str, &str)]| {
            RouteTable::build(
                rules
                    .iter()
                    .map(|(tenant, host)| registry_route(tenant, host))
                    .collect(),
            )
            .unwrap()
        };
        for (host, zone) in [
            ("tcp:2222", "tcp:2222"),
            ("db.acme.example.org", "*.example.org"),
        ] {
            let route = registry_route("acme", host);
            let judge = |zones_before, routes, zones| {
                let was_owned = is_owned(&route, &table(zones_before));
                standing(
                    &route,
                    [192, 0, 2, 1].into(),
                    was_owned,
                    &table(routes),
                    &table(zones),
                )
            };
            let own_zone = [("acme", zone)];
            let next_owner = [("globex", zone)];
            let next_route = [("globex", host)];
            assert_eq!(
                judge(&own_zone, &[], &own_zone),
                Standing::Admitted,
                "an expired lease"
            );
            assert_eq!(
                judge(&[], &[], &[]),
                Standing::Admitted,
                "an expired lease in a shared zone"
            );
            assert_eq!(judge(&own_zone, &[], &[]), Standing::Deleted);
            assert_eq!(judge(&own_zone, &[], &next_owner), Standing::Deleted);
            assert_eq!(judge(&[], &next_route, &[]), Standing::Deleted);
        }
    }
}
