//! One request and its response, between any client and any endpoint. Retries, deadlines and accounting are here;
//! the protocols are in `adapters`.
//!
//! ```text
//! client --[upload]----> endpoint      Head -(1xx)-> Head -> Body
//! client <--[download]-- endpoint                        \-> Tunnel (101)
//! ```

mod body_limit;
mod pump;
mod request_body;

use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use self::pump::Pump;
use self::request_body::RequestBody;
use super::attempts::{Attempts, Reached};
use super::client_check::ClientCheck;
use super::edits::Edits;
use super::failure::Failure;
use super::log::Transaction;
use super::peer::{Downstream, Endpoint, Request};
use super::respond::Answer;
use super::transfer::{Awaited, Probe, Transfer};
use super::verdict::verdict;
use super::{alt_svc, cookies};
use crate::limits::Limit;
use crate::limits::buffers::RECEIVE_BYTES;
use crate::upstream::{self, Admitted};
use crate::wire::http1::head::Framing;

/// Informational responses to one request. Beyond these, more than one a second count as a flood.
const MOST_INFORMATIONAL: u64 = 16;

/// How long an upload may stall after its response has ended. As NGINX's `lingering_timeout`.
const LATE_UPLOAD_IDLE: Duration = Duration::from_secs(5);

/// Why a request was not forwarded to its end.
pub(super) enum Failed {
    /// The client has no response yet, and gets this one.
    Answer(Answer),
    /// The client is gone or has a partial response, so its stream or connection must be aborted.
    Abort(Failure),
}

/// A request under way.
pub(super) struct Exchange<'a, C> {
    request: &'a Request<'a>,
    client: &'a mut C,
    log: &'a mut Transaction,
    body: RequestBody,
    upload: Pump,
    download: Pump,
    transfer: Transfer<'a>,
    client_check: ClientCheck,
    /// Of the final head, once the client has been given it.
    status: Option<u16>,
    informational: u64,
}

impl<'a, C: Downstream> Exchange<'a, C> {
    #[inline]
    pub(super) fn new(
        request: &'a Request<'a>,
        client: &'a mut C,
        log: &'a mut Transaction,
    ) -> Self {
        let host_timeout = upstream::patience(request.settings.timeouts.connect);
        Self {
            request,
            client,
            log,
            body: RequestBody::new(request),
            upload: Pump::default(),
            download: Pump::default(),
            transfer: Transfer::new(request.timer, request.gate, host_timeout),
            client_check: ClientCheck::new(request),
            status: None,
            informational: 0,
        }
    }

    /// Forwards the request to an endpoint of kind `E`, and returns when the response has left the router.
    pub(super) async fn run<E: Endpoint<'a>>(
        &mut self,
        head: &E::Head,
        admitted: Admitted,
    ) -> Result<(), Failed> {
        let socket = &self.request.client.socket;
        let serving = socket.serving();
        let mut result = self.attempts::<E>(head).await?;
        drop((admitted, serving));
        // What arrived before an endpoint failed is delivered too.
        let can_deliver = result.as_ref().err().is_none_or(Failure::is_of_endpoint);
        if can_deliver && !self.download.is_done() {
            let delivered = poll_fn(|cx| self.poll_delivered::<E>(cx)).await;
            result = result.and(delivered);
        }
        let Err(mut failure) = result else {
            return Ok(());
        };
        if socket.is_reset() {
            failure = Failure::Evicted;
        }
        let is_gone = matches!(failure, Failure::ClientGone | Failure::Evicted);
        if self.status.is_none() && !is_gone && !self.download.is_blocked {
            return Err(Failed::Answer(failure.answer()));
        }
        if self.download.is_blocked && !C::IS_MULTIPLEXED {
            socket.discard_on_close();
        }
        // Either side may end a tunnel in any way.
        let is_cut = matches!(
            failure,
            Failure::Reclaimed | Failure::UpstreamLost | Failure::Revoked(_)
        );
        if !self.is_tunnel() || is_cut {
            self.log.failed(&failure);
        }
        Err(Failed::Abort(failure))
    }

    /// The result of the last attempt. The outer error: no connection to an endpoint could be had.
    async fn attempts<E: Endpoint<'a>>(
        &mut self,
        head: &E::Head,
    ) -> Result<Result<(), Failure>, Answer> {
        let (request, worker) = (self.request, self.request.worker);
        if let Some(delay) = request.settings.delay(request.gate) {
            tokio::select! {
                () = delay => {}
                () = poll_fn(|cx| self.client.poll_gone(cx)) => return Ok(Err(Failure::ClientGone)),
            }
        }
        if request
            .gate
            .is_crowded(!E::IS_MULTIPLEXED, request.settings)
            && let Err(gone) = Box::pin(self.wait_for_room(!E::IS_MULTIPLEXED)).await?
        {
            return Ok(Err(gone));
        }
        self.transfer.start();
        let mut attempts = Attempts::for_host(self.log.host);
        let mut owes_continue = E::omits_continue(head);
        loop {
            let mut endpoint = tokio::select! {
                biased;
                opened = E::open(request, head, &mut attempts) => opened?,
                () = self.abandoned::<E>() => return Ok(Err(Failure::ClientGone)),
            };
            let address = endpoint.active().endpoint().endpoint.address;
            self.log.attempted(worker, address, endpoint.is_reused());
            if std::mem::take(&mut owes_continue) {
                self.client.send_continue();
            }
            self.upload = Pump::default();
            self.transfer.moved();
            let result = poll_fn(|cx| self.poll(&mut endpoint, cx)).await;
            if self.is_tunnel() {
                worker.metrics.upgrades_open.decrement();
                return Ok(result);
            }
            let Err(failure) = result else {
                self.report(&endpoint, None, false);
                if !self.upload.is_done() && self.is_upload_wanted() {
                    poll_fn(|cx| self.poll_late_upload(&mut endpoint, cx)).await;
                }
                endpoint.release();
                return Ok(Ok(()));
            };
            if !self.may_retry(&endpoint, &failure, &mut attempts) {
                return Ok(Err(failure));
            }
            self.log.retried(worker);
        }
    }

    /// Returns when a request that has no connection yet is to be given up.
    async fn abandoned<E: Endpoint<'a>>(&mut self) {
        poll_fn(|cx| self.client.poll_gone(cx)).await;
        if !E::IS_MULTIPLEXED {
            // A handshake that has begun runs to its end, so that a dead endpoint is ejected although clients give up.
            let Request {
                timer, settings, ..
            } = self.request;
            timer.set(settings.timeouts.connect);
            timer.expired().await;
        }
    }

    /// Waits in the tenant's queue.
    async fn wait_for_room(&mut self, connects: bool) -> Result<Result<(), Failure>, Limit> {
        let Request {
            gate,
            client,
            settings,
            facts,
            ..
        } = self.request;
        let ahead = match facts.framing {
            Framing::None => 0,
            Framing::Length(length) => length.min(RECEIVE_BYTES as u64) as usize,
            Framing::Chunked => RECEIVE_BYTES,
        };
        let body = gate.account.queue_body(ahead);
        let _body = body.ok_or_else(|| gate.reject(Limit::BufferShare))?;
        if !C::IS_MULTIPLEXED {
            // The kernel's overhead can double it.
            client.socket.exempt_unread(2 * ahead);
        }
        let waited = tokio::select! {
            room = gate.wait_for_room(connects, settings) => room.map(Ok),
            () = poll_fn(|cx| self.client.poll_gone(cx)) => Ok(Err(Failure::ClientGone)),
        };
        client.socket.exempt_unread(0);
        waited
    }

    /// Reports a failed attempt, and prepares the next one if that is safe.
    #[cold]
    fn may_retry(
        &mut self,
        endpoint: &impl Endpoint<'a>,
        failure: &Failure,
        attempts: &mut Attempts,
    ) -> bool {
        let Request {
            worker,
            settings,
            facts,
            ..
        } = self.request;
        let (state, reached) = (endpoint.active().endpoint(), endpoint.reached());
        if attempts.anew(state, reached) && self.body.rewind() {
            return true;
        }
        let is_of_stream = matches!(reached, Reached::Refused | Reached::Reset);
        self.report(endpoint, Some(failure), is_of_stream);
        let is_repeatable = reached != Reached::Response && facts.is_repeatable;
        let again = attempts.again(&worker.pools, settings, state, failure, is_repeatable);
        if again {
            endpoint.distrust_pool();
        }
        again
    }

    /// Updates the endpoint's health.
    fn report(&self, endpoint: &impl Endpoint<'a>, failure: Option<&Failure>, is_of_stream: bool) {
        let Request {
            worker,
            settings,
            gate,
            ..
        } = self.request;
        let failure = failure.map(|it| settings.for_verdict(it));
        let is_shared = is_of_stream || endpoint.is_reused();
        let verdict = verdict(self.status, failure, is_shared, || self.log.age());
        let (active, host) = (endpoint.active(), self.log.host);
        worker
            .pools
            .report(&gate.upstream, active, host, verdict, settings);
    }

    /// Ready once the endpoint is no longer needed.
    fn poll<E: Endpoint<'a>>(
        &mut self,
        endpoint: &mut E,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Failure>> {
        self.download.is_throttled = self.transfer.is_throttled();
        self.upload.is_throttled = self.transfer.is_throttled();
        self.poll_upload(endpoint, cx)?;
        if self.status.is_none() {
            self.poll_heads(endpoint, cx)?;
        }
        if self.status.is_some() {
            self.poll_download(endpoint, cx)?;
        }
        if self.download.is_closed {
            return Poll::Ready(Err(Failure::ClientGone));
        }
        // A response may end before its request does. A tunnel may be half closed.
        if self.download.has_ended && (!self.is_tunnel() || self.upload.is_done()) {
            return Poll::Ready(Ok(()));
        }
        if self.upload.is_closed && !self.body.is_complete() {
            self.client.discard_body(cx);
        }
        if !self.is_tunnel() && self.client.poll_gone(cx).is_ready() {
            return Poll::Ready(Err(Failure::ClientGone));
        }
        let revoked = match self.request.admission {
            Some(admission) => admission.poll_revoked(self.request.worker, cx),
            None => self.client_check.poll_revoked(self.request, cx),
        };
        if let Poll::Ready(revoked) = revoked {
            return Poll::Ready(Err(revoked));
        }
        self.poll_deadline(Some(endpoint), cx).map(Err)
    }

    /// An endpoint may accept a request before it has read the body. The end of a gRPC response ends the call.
    fn is_upload_wanted(&self) -> bool {
        matches!(self.status, Some(200..300)) && !self.request.facts.is_grpc
    }

    /// Ready when the upload ends or stalls. The response is complete, so neither is a failure.
    #[cold]
    fn poll_late_upload(
        &mut self,
        endpoint: &mut impl Endpoint<'a>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        self.download.flush(self.client, cx);
        if self.poll_upload(endpoint, cx).is_err() || self.upload.is_done() {
            return Poll::Ready(());
        }
        self.poll_deadline(Some(endpoint), cx).map(drop)
    }

    fn poll_upload(
        &mut self,
        endpoint: &mut impl Endpoint<'a>,
        cx: &mut Context<'_>,
    ) -> Result<(), Failure> {
        let before = self.body.bytes;
        let source = |room, cx: &mut Context<'_>| self.body.poll_piece(self.client, room, cx);
        let has_moved = self.upload.poll(source, endpoint, cx);
        if self.body.bytes > before && self.status.is_some() {
            self.transfer.expect_acknowledgement();
        }
        self.count(self.body.bytes - before, 0, has_moved)
    }

    fn poll_download(
        &mut self,
        endpoint: &mut impl Endpoint<'a>,
        cx: &mut Context<'_>,
    ) -> Result<(), Failure> {
        let mut bytes = 0;
        let source = |room, cx: &mut Context<'_>| {
            let piece = ready!(endpoint.poll_piece(room, cx))?;
            bytes += piece.payload().len() as u64;
            Poll::Ready(Ok(piece))
        };
        let has_moved = self.download.poll(source, self.client, cx);
        self.count(0, bytes, has_moved)
    }

    #[inline]
    fn count(
        &mut self,
        received: u64,
        sent: u64,
        has_moved: Result<bool, Failure>,
    ) -> Result<(), Failure> {
        if received + sent > 0 {
            self.log.transferred(self.request.worker, received, sent);
            self.transfer.count(received + sent);
        }
        if has_moved? {
            self.transfer.moved();
        }
        Ok(())
    }

    /// Forwards response heads, up to the final one.
    fn poll_heads(
        &mut self,
        endpoint: &mut impl Endpoint<'a>,
        cx: &mut Context<'_>,
    ) -> Result<(), Failure> {
        while let Some(room) = self.download.room(self.client, cx) {
            let edits = self.log.edits.as_deref();
            // h2 would queue any number of them for a client that does not read.
            let skips_informational = C::IS_MULTIPLEXED && self.informational >= MOST_INFORMATIONAL;
            let upstream = &self.request.gate.upstream;
            let mut report = None;
            let polled = endpoint.poll_head(room, cx, |head| {
                if upstream.follows_placement() {
                    report = head.pod_report();
                }
                if skips_informational && head.status() < 200 {
                    return Ok(());
                }
                let advertising = alt_svc::edits(self.request, head, edits);
                let edits = advertising.as_ref().or(edits);
                let domains = || {
                    self.request
                        .worker
                        .snapshot()
                        .routes
                        .shared_domains()
                        .clone()
                };
                if !cookies::has_shared_cookie(head, domains) {
                    return self.client.send_head(head, edits);
                }
                // Interim responses are optional and are not edited, but some clients store their cookies.
                if head.status() < 200 && head.status() != 101 {
                    return Ok(());
                }
                let edits = Edits {
                    shared_domains: Some(domains()),
                    ..edits.cloned().unwrap_or_default()
                };
                self.client.send_head(head, Some(&edits))
            });
            let Poll::Ready(status) = polled? else {
                self.download.flush(self.client, cx);
                break;
            };
            self.transfer.moved();
            if status >= 200 || status == 101 {
                self.status = Some(status);
                self.log.responded(status);
                let pools = &self.request.worker.pools;
                let report = report.map(|it| (it, self.log.age()));
                pools.responded(upstream, endpoint.active(), self.log.host, report);
                self.body.forget();
                break;
            }
            self.informational += 1;
            if self.informational > MOST_INFORMATIONAL + self.log.age().as_secs() {
                return Err(Failure::UpstreamProtocol("upstream-informational-flood"));
            }
        }
        if self.is_tunnel() {
            self.report(endpoint, None, false);
            let metrics = &self.request.worker.metrics;
            metrics.upgrades.increment();
            metrics.upgrades_open.increment();
            // Only now do the bytes behind the request head reach the endpoint.
            self.body.switch();
            self.upload = Pump::default();
            self.poll_upload(endpoint, cx)?;
        }
        Ok(())
    }

    /// Ready once the client's side has sent all that it was given.
    fn poll_delivered<E: Endpoint<'a>>(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Failure>> {
        self.download.flush(self.client, cx);
        if self.download.is_closed {
            return Poll::Ready(Err(Failure::ClientGone));
        }
        if !self.download.is_blocked {
            return Poll::Ready(Ok(()));
        }
        if !self.body.is_complete() {
            self.client.discard_body(cx);
        }
        self.poll_deadline::<E>(None, cx).map(Err)
    }

    fn poll_deadline<E: Endpoint<'a>>(
        &mut self,
        endpoint: Option<&mut E>,
        cx: &mut Context<'_>,
    ) -> Poll<Failure> {
        let awaited = self.awaited();
        let timeouts = self.request.settings.timeouts();
        let timeout = match awaited {
            _ if self.is_tunnel() => timeouts.upgraded_idle,
            _ if self.download.has_ended && endpoint.is_some() => LATE_UPLOAD_IDLE,
            // A gRPC call may be as silent as a watch, in either direction.
            Awaited::Client if C::IS_MULTIPLEXED && E::IS_MULTIPLEXED => timeouts.response_idle,
            Awaited::Endpoint if E::IS_MULTIPLEXED && self.status.is_some() => {
                timeouts.response_idle
            }
            Awaited::Client | Awaited::Reader | Awaited::Endpoint => timeouts.body_idle,
            Awaited::Head if timeouts.response_head.is_zero() => Duration::MAX,
            Awaited::Head => timeouts.response_head,
            Awaited::Body => timeouts.response_idle,
        };
        let mut sides = Sides {
            client: &mut *self.client,
            endpoint,
            body: &self.body,
        };
        self.transfer.poll(awaited, timeout, &mut sides, cx)
    }

    fn awaited(&self) -> Awaited {
        if self.download.is_blocked {
            Awaited::Reader
        } else if self.upload.is_blocked {
            Awaited::Endpoint
        } else if self.status.is_some() {
            Awaited::Body
        } else if self.upload.is_done() {
            Awaited::Head
        } else {
            Awaited::Client
        }
    }

    fn is_tunnel(&self) -> bool {
        self.status == Some(101)
    }
}

/// What holds memory in an exchange.
struct Sides<'s, C, E> {
    client: &'s mut C,
    /// Absent once the whole response has been read.
    endpoint: Option<&'s mut E>,
    body: &'s RequestBody,
}

impl<'a, C: Downstream, E: Endpoint<'a>> Probe for Sides<'_, C, E> {
    fn buffered_bytes(&mut self) -> usize {
        let at_endpoint = self.endpoint.as_mut().map_or(0, |it| it.buffered_bytes());
        self.client.buffered_bytes() + self.body.buffered_bytes() + at_endpoint
    }

    fn client_idle_time(&self) -> Option<Duration> {
        self.client.idle_time()
    }

    fn endpoint_idle_time(&self) -> Option<Duration> {
        self.endpoint.as_ref()?.idle_time()
    }

    fn is_endpoint_lost(&self, timeout: Duration) -> bool {
        self.endpoint.as_ref().is_some_and(|it| it.is_lost(timeout))
    }

    fn has_data_for_endpoint(&self) -> bool {
        self.endpoint
            .as_ref()
            .is_some_and(|it| it.has_unsent_data())
    }

    fn shrink(&mut self) {
        if let Some(endpoint) = &mut self.endpoint {
            endpoint.shrink();
        }
    }
}

impl From<Answer> for Failed {
    fn from(answer: Answer) -> Self {
        Self::Answer(answer)
    }
}
