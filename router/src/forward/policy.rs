//! Applies a route's options to a request, whichever protocols it uses.

use std::net::IpAddr;
use std::ops::Deref;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use config::route::RouteOptions;
use config::router::Timeouts;
use tokio::time::{Sleep, sleep};

use super::failure::Failure;
use super::respond::Answer;
use crate::limits::Limit;
use crate::limits::clients::{ClientLimit, ClientPermit};
use crate::limits::traffic::nanoseconds;
use crate::route::RouteTarget;
use crate::settings::ReloadableSettings;
use crate::upstream::{Admitted, Gate};
use crate::wire::http1::head::Framing;

/// The settings of one admitted request: the operator's, as its route narrows them.
pub(crate) struct RequestSettings {
    operator: Rc<ReloadableSettings>,
    /// Absent for a route without options.
    route: Option<Box<RouteSettings>>,
}

struct RouteSettings {
    timeouts: Timeouts,
    body_limit: u64,
    delay: Duration,
    _permit: Option<ClientPermit>,
}

/// The checks that do not depend on other requests. Pure: `router explain` runs them too.
#[inline]
pub(crate) fn check(
    options: &RouteOptions,
    settings: &ReloadableSettings,
    client: IpAddr,
    framing: Framing,
) -> Result<(), Answer> {
    check_client(options, client)?;
    if matches!(framing, Framing::Length(length) if length > options.body_limit(&settings.limits)) {
        return Err(Failure::BODY_TOO_LARGE.answer());
    }
    Ok(())
}

/// Applies the allow list and the deny list.
#[inline]
pub(super) fn check_client(options: &RouteOptions, client: IpAddr) -> Result<(), Answer> {
    if options
        .allow
        .as_ref()
        .is_some_and(|it| !it.contains(client))
    {
        return Err(Answer::new(403, "client-not-allowed"));
    }
    if options.deny.as_ref().is_some_and(|it| it.contains(client)) {
        return Err(Answer::new(403, "client-denied"));
    }
    Ok(())
}

/// Admits a request. The client's limits come first, so that a client over them does not use up its tenant's.
#[inline]
pub(super) fn admit(
    gate: &Rc<Gate>,
    operator: Rc<ReloadableSettings>,
    target: &RouteTarget,
    client: IpAddr,
    framing: Framing,
) -> Result<(Admitted, RequestSettings), Answer> {
    check(&target.policy, &operator, client, framing)?;
    let route = match target.policy.is_empty() {
        true => None,
        false => Some(admit_client(&operator, target, client)?),
    };
    let admitted = gate.request(&operator)?;
    Ok((admitted, RequestSettings { operator, route }))
}

#[inline(never)]
fn admit_client(
    operator: &ReloadableSettings,
    target: &RouteTarget,
    client: IpAddr,
) -> Result<Box<RouteSettings>, Answer> {
    let now = nanoseconds();
    let clients = &target.upstream.owner.clients;
    let (permit, delay) = clients.admit(&target.host, &target.policy, client, now)?;
    Ok(Box::new(RouteSettings {
        _permit: permit,
        delay,
        timeouts: target.policy.timeouts(&operator.timeouts),
        body_limit: target.policy.body_limit(&operator.limits),
    }))
}

impl RequestSettings {
    /// The wait of a request that is over its client's rate.
    #[inline]
    pub(super) fn delay(&self, gate: &Gate) -> Option<Pin<Box<Sleep>>> {
        let route = self.route.as_ref().filter(|it| !it.delay.is_zero())?;
        gate.slow(Limit::ClientRate);
        Some(Box::pin(sleep(route.delay)))
    }

    /// The timeouts of this request. The field of that name has the operator's, for what requests share.
    #[inline]
    pub(super) fn timeouts(&self) -> &Timeouts {
        self.route
            .as_ref()
            .map_or(&self.operator.timeouts, |it| &it.timeouts)
    }

    /// The most bytes that the request's body may have.
    #[inline]
    pub(super) fn body_limit(&self) -> u64 {
        match &self.route {
            Some(route) => route.body_limit,
            None => self.operator.limits.max_body_size.unwrap_or(u64::MAX),
        }
    }

    /// A failure as it counts towards ejection. Other routes may share the endpoint, so a route's own short timeout
    /// weighs no more than a client that gives up.
    pub(super) fn for_verdict<'a>(&self, failure: &'a Failure) -> &'a Failure {
        let before_response = |it: &Timeouts| (it.response_head, it.body_idle);
        let is_shortened =
            before_response(self.timeouts()) != before_response(&self.operator.timeouts);
        match failure {
            Failure::UpstreamStalled if is_shortened => &Failure::ClientGone,
            other => other,
        }
    }
}

impl Deref for RequestSettings {
    type Target = ReloadableSettings;

    #[inline]
    fn deref(&self) -> &ReloadableSettings {
        &self.operator
    }
}

impl From<ClientLimit> for Answer {
    fn from(limit: ClientLimit) -> Self {
        let reason = match limit {
            ClientLimit::Rate => Limit::ClientRate.reason(),
            ClientLimit::Connections => "client-connection-limit",
        };
        Self {
            limited: true,
            ..Self::new(429, reason)
        }
    }
}
