//! The attempts of one request: one, and more where that is safe.

use std::rc::Rc;

use super::failure::Failure;
use super::respond::Answer;
use crate::settings::Settings;
use crate::upstream::{EndpointState, Gate, Http2Lease, Lease, NoEndpoint, Pools, Tried};

/// How often a request is sent anew because an endpoint did not look at it. Each time may meet a
/// connection that ends after few requests, and costs the endpoint next to nothing.
const MOST_UNREAD: u8 = 16;

/// The attempts of one request.
#[derive(Default)]
pub(crate) struct Attempts {
    tried: Tried,
    again: bool,
    unread: u8,
}

impl Attempts {
    /// A connection for the next attempt. The second one never rides on a pooled connection, and
    /// goes to another endpoint if there is one.
    pub(crate) async fn lease(
        &mut self,
        pools: &Pools,
        gate: &Rc<Gate>,
        settings: &Settings,
    ) -> Result<Lease, Answer> {
        loop {
            match pools
                .http1(gate, settings, &mut self.tried, self.again)
                .await
            {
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
        settings: &Settings,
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
        if error.last.is_some() || self.tried.is_empty() {
            return Err(Answer::new(503, error.reason()));
        }
        self.tried = Tried::default();
        Ok(())
    }

    /// Whether a request whose attempt has failed may be sent once more: only if the connection
    /// died without a byte of answer, nothing of the request is lost with it, and doing it twice
    /// does what doing it once does (RFC 9110, section 9.2.2).
    pub(crate) fn again(
        &mut self,
        at: (&Pools, &Settings),
        lease: &Lease,
        failed: (&Failure, bool),
        request: (bool, bool),
    ) -> bool {
        let again = self.again_after(at, &lease.endpoint, failed, request);
        if again {
            // It may have died because its endpoint did, and its siblings with it.
            lease.endpoint.distrust_idle();
        }
        again
    }

    /// Likewise for a request that went by HTTP/2.
    pub(crate) fn again_http2(
        &mut self,
        at: (&Pools, &Settings),
        lease: &Http2Lease,
        failure: &Failure,
        request: (bool, bool),
    ) -> bool {
        let again = self.again_after(at, &lease.endpoint, (failure, false), request);
        if again {
            lease.endpoint.http2.distrust(&lease.place);
        }
        again
    }

    fn again_after(
        &mut self,
        (pools, settings): (&Pools, &Settings),
        endpoint: &Rc<EndpointState>,
        (failure, heard): (&Failure, bool),
        (bodyless, idempotent): (bool, bool),
    ) -> bool {
        if matches!(failure, Failure::UpstreamLost) {
            pools.lost(endpoint, settings.timeouts.endpoint_rest);
        }
        let repeatable = failure.is_of_connection() && !heard && bodyless && idempotent;
        if self.again || !repeatable {
            return false;
        }
        self.again = true;
        self.tried.add(endpoint);
        true
    }

    /// Whether a request that the endpoint has not looked at may be sent anew; whatever its method,
    /// since nothing was done. `refused`: the endpoint wants no more requests now, rather than none
    /// on this connection.
    pub(crate) fn anew(&mut self, lease: &Http2Lease, refused: bool) -> bool {
        self.unread += 1;
        if refused {
            self.tried.add(&lease.endpoint);
        }
        self.unread <= MOST_UNREAD
    }
}
