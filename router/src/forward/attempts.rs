//! The attempts of one request: one, and more where that is safe.

use std::rc::Rc;

use super::failure::Failure;
use super::respond::Answer;
use crate::settings::ReloadableSettings;
use crate::upstream::{
    EndpointState, Gate, HostId, Http2Lease, Lease, NoEndpoint, Pools, Reuse, Tried,
};

/// How often a request is sent anew because an endpoint did not look at it. Each time may meet a
/// connection that ends after few requests, and costs the endpoint next to nothing.
const MOST_UNREAD: u8 = 16;

/// How often a request connects again after every endpoint has refused. A working host can refuse a single connection,
/// for example over a stale NAT entry, and each attempt has another source port.
const MAX_RECONNECTS: u8 = 3;

/// The attempts of one request.
#[derive(Default)]
pub(crate) struct Attempts {
    tried: Tried,
    again: bool,
    unread: u8,
    reconnects: u8,
}

/// How far the request of a failed attempt got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reached {
    /// The connection ended before the endpoint read it.
    Nothing,
    /// The endpoint refused it without processing it.
    Refused,
    /// The endpoint may have processed it.
    Unknown,
    /// Likewise, and only its stream was reset.
    Reset,
    /// A response had begun.
    Response,
}

impl Attempts {
    /// Those of an HTTP request, which prefer the endpoints beside the pods of `host`.
    pub(crate) fn for_host(host: HostId) -> Self {
        Self {
            tried: Tried::for_host(host),
            ..Self::default()
        }
    }

    fn is_first(&self) -> bool {
        !self.again && self.unread == 0
    }

    /// A connection for the next attempt. The second one never rides on a pooled connection, and
    /// goes to another endpoint if there is one.
    pub(crate) async fn lease(
        &mut self,
        pools: &Pools,
        gate: &Rc<Gate>,
        settings: &ReloadableSettings,
        reuse: Reuse,
    ) -> Result<Lease, Answer> {
        let reuse = if self.is_first() { reuse } else { Reuse::Never };
        loop {
            match pools.http1(gate, settings, &mut self.tried, reuse).await {
                Ok(lease) => return Ok(lease),
                Err(error) => self.all_tried(&error)?,
            }
        }
    }

    /// A place on a connection of HTTP/2 for the next attempt.
    pub(crate) async fn lease_http2(
        &mut self,
        pools: &Pools,
        gate: &Rc<Gate>,
        settings: &ReloadableSettings,
    ) -> Result<Http2Lease, Answer> {
        loop {
            match pools.http2(gate, settings, &mut self.tried).await {
                Ok(lease) => return Ok(lease),
                Err(error) => self.all_tried(&error)?,
            }
        }
    }

    /// The only endpoint there is gets the next attempt, too.
    fn all_tried(&mut self, error: &NoEndpoint) -> Result<(), Answer> {
        if let Some(limit) = error.limit() {
            return Err(limit.into());
        }
        let has_failed = error.last.is_some();
        self.reconnects += u8::from(has_failed);
        if self.reconnects > MAX_RECONNECTS || !self.tried.forget_retryable() {
            return Err(Answer::new(503, error.reason()));
        }
        Ok(())
    }

    /// Whether a request whose connection died may be sent once more. `is_repeatable`: no response had begun, nothing of
    /// the request is lost, and it is idempotent (RFC 9110, section 9.2.2).
    pub(crate) fn again(
        &mut self,
        pools: &Pools,
        settings: &ReloadableSettings,
        endpoint: &Rc<EndpointState>,
        failure: &Failure,
        is_repeatable: bool,
    ) -> bool {
        if matches!(failure, Failure::UpstreamLost) {
            pools.lost(endpoint, settings.timeouts.ejection);
        }
        if self.again || !is_repeatable || !failure.is_of_connection() {
            return false;
        }
        self.again = true;
        self.tried.add(endpoint);
        true
    }

    /// Whether a request may be sent anew whatever its method, because the endpoint has not processed it.
    pub(crate) fn anew(&mut self, endpoint: &EndpointState, reached: Reached) -> bool {
        match reached {
            Reached::Nothing => {}
            Reached::Refused => self.tried.add(endpoint),
            Reached::Unknown | Reached::Reset | Reached::Response => return false,
        }
        self.unread += 1;
        self.unread <= MOST_UNREAD
    }
}
