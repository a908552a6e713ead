//! The deadline and the memory charge of an exchange or a relay.
//!
//! While its receiver is behind, a transfer measures once a second what it holds and whether the receiver still accepts
//! data. A transfer that is short or keeps up is never measured.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::failure::Failure;
use crate::limits::traffic::DropKind;
use crate::limits::{Claim, Limit, Pressure, Shared};
use crate::timers::{TICK, Timer, millis};
use crate::upstream::{Gate, SESSION_SILENCE};

/// Milliseconds until the first measurement, in which the buffers of a blocked transfer fill.
pub(super) const SETTLE: u64 = 2 * millis(TICK);
/// Milliseconds between later measurements.
const INTERVAL: u64 = 1_000;
/// Milliseconds between two checks that the endpoint's host acknowledges a session's data.
const SESSION_CHECK_INTERVAL: u64 = 4_000;
/// The checks that follow a session's last data. They outlast [`SESSION_SILENCE`].
const SESSION_CHECKS: u8 = (millis(SESSION_SILENCE) / SESSION_CHECK_INTERVAL) as u8 + 3;

/// What a transfer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// The client is to send more of the request.
    Client,
    /// The client is to take more of the response.
    Reader,
    /// The endpoint is to take more of the request.
    Endpoint,
    /// The response head, and nothing else.
    Head,
    /// More of the response. A watch may say nothing for long; that is no stall.
    Body,
}

/// Measures the two ends of a transfer. Each method may take a system call.
pub(super) trait Probe {
    /// Without the client's socket, which the worker measures.
    fn buffered_bytes(&mut self) -> usize;
    /// How long ago the client last accepted data.
    fn client_idle_time(&self) -> Option<Duration>;
    /// How long ago the endpoint last accepted data.
    fn endpoint_idle_time(&self) -> Option<Duration>;
    /// Whether the endpoint's host has acknowledged nothing for `timeout`.
    fn is_endpoint_lost(&self, timeout: Duration) -> bool;
    /// Whether the kernel still has data for the endpoint.
    fn has_data_for_endpoint(&self) -> bool;
    /// Lets the endpoint send less ahead.
    fn shrink(&mut self);
}

/// Times are milliseconds of the worker's coarse clock.
pub(super) struct Transfer<'a> {
    timer: &'a Timer,
    gate: &'a Gate,
    /// How long the endpoint's host may leave the request unacknowledged.
    host_timeout: Duration,
    awaited: Awaited,
    moved_at: u64,
    /// When it had last forwarded another 8 KiB, and the bytes since.
    buffer_moved_at: u64,
    bytes: u64,
    measure_at: Option<u64>,
    host_checked_at: u64,
    session_checks_left: u8,
    /// Counts it as starting or as blocked.
    state: Option<Claim>,
    charge: Option<Claim>,
    is_throttled: bool,
}

impl<'a> Transfer<'a> {
    #[inline]
    pub(super) fn new(timer: &'a Timer, gate: &'a Gate, host_timeout: Duration) -> Self {
        let now = timer.now();
        Self {
            timer,
            gate,
            host_timeout,
            awaited: Awaited::Head,
            moved_at: now,
            buffer_moved_at: now,
            bytes: 0,
            measure_at: None,
            host_checked_at: now,
            session_checks_left: 0,
            state: None,
            charge: None,
            is_throttled: false,
        }
    }

    /// Counts it as starting until its first measurement.
    #[inline]
    pub(super) fn start(&mut self) {
        self.state = Some(self.gate.account.claim(Shared::Starting, 1));
    }

    /// Waits for the start of a relay. One that is silent for longer than [`SETTLE`] no longer counts as starting.
    pub(super) async fn while_starting<T>(&mut self, start: impl Future<Output = T>) -> T {
        let mut start = std::pin::pin!(start);
        if let Ok(started) = tokio::time::timeout(Duration::from_millis(SETTLE), &mut start).await {
            return started;
        }
        self.state = None;
        start.await
    }

    /// Restarts the timeout.
    #[inline]
    pub(super) fn moved(&mut self) {
        self.moved_at = self.timer.now();
    }

    /// Counts payload that was forwarded.
    #[inline]
    pub(super) fn count(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.bytes >= 8 << 10 {
            (self.bytes, self.buffer_moved_at) = (0, self.timer.now());
        }
    }

    /// Notes that an open session has sent data to the endpoint. The kernel sends no keepalive probes while data is
    /// unacknowledged, and the client sees the router's acknowledgements, so nothing else notices a dead host.
    #[inline]
    pub(super) fn expect_acknowledgement(&mut self) {
        self.session_checks_left = SESSION_CHECKS;
    }

    /// Whether it must read less at a time, because its tenant is short of memory.
    pub(super) fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    /// Ready once nothing has moved for `timeout`, or the transfer must end for another reason.
    pub(super) fn poll(
        &mut self,
        awaited: Awaited,
        timeout: Duration,
        probe: &mut dyn Probe,
        cx: &mut Context<'_>,
    ) -> Poll<Failure> {
        let now = self.timer.now();
        if std::mem::replace(&mut self.awaited, awaited) != awaited {
            (self.moved_at, self.buffer_moved_at) = (now, now);
        }
        loop {
            match self.check(now, timeout, probe) {
                Ok(next) => self.timer.set_at(next),
                Err(failure) => return Poll::Ready(failure),
            }
            ready!(self.timer.poll_expired(cx));
        }
    }

    /// Does what is due, and returns when something is due next.
    fn check(
        &mut self,
        now: u64,
        timeout: Duration,
        probe: &mut dyn Probe,
    ) -> Result<u64, Failure> {
        // One tick more: the clock may be that much behind, and a timeout must not fire early.
        let after = |start: u64, time| (start + millis(TICK)).saturating_add(millis(time));
        if self.is_blocked() || self.state.is_some() {
            self.measure_at.get_or_insert(now + SETTLE);
        }
        if self.measure_at.is_some_and(|it| it <= now) || after(self.moved_at, timeout) <= now {
            self.measure(now, probe)?;
        }
        let deadline = after(self.moved_at, timeout);
        let mut next = deadline.min(self.measure_at.unwrap_or(u64::MAX));
        if self.awaited == Awaited::Head {
            self.host_checked_at = self.host_checked_at.max(self.moved_at);
            if after(self.host_checked_at, self.host_timeout).min(deadline) <= now {
                if probe.is_endpoint_lost(self.host_timeout) {
                    return Err(Failure::UpstreamLost);
                }
                self.host_checked_at = now;
            }
            next = next.min(after(self.host_checked_at, self.host_timeout));
        } else if self.session_checks_left > 0 {
            if self.host_checked_at + SESSION_CHECK_INTERVAL <= now {
                if probe.is_endpoint_lost(SESSION_SILENCE) {
                    return Err(Failure::UpstreamLost);
                }
                self.host_checked_at = now;
                // An endpoint may leave its window closed for any time.
                if self.session_checks_left > 1 || !probe.has_data_for_endpoint() {
                    self.session_checks_left -= 1;
                }
            }
            next = next.min(self.host_checked_at + SESSION_CHECK_INTERVAL);
        }
        if deadline > now {
            return Ok(next);
        }
        Err(match self.awaited {
            Awaited::Client | Awaited::Reader => Failure::ClientStalled,
            Awaited::Endpoint | Awaited::Head | Awaited::Body => Failure::UpstreamStalled,
        })
    }

    #[cold]
    fn measure(&mut self, now: u64, probe: &mut dyn Probe) -> Result<(), Failure> {
        (self.state, self.charge, self.measure_at) = (None, None, None);
        let idle_time = match self.awaited {
            Awaited::Reader => probe.client_idle_time(),
            Awaited::Endpoint => probe.endpoint_idle_time(),
            Awaited::Client | Awaited::Head | Awaited::Body => return Ok(()),
        };
        if let Some(idle_time) = idle_time {
            self.moved_at = self.moved_at.max(now.saturating_sub(millis(idle_time)));
        }
        let account = &self.gate.account;
        let charge = account.claim(Shared::Buffers, probe.buffered_bytes());
        let pressure = account.pressure();
        let since = |then| Duration::from_millis(now - then);
        if pressure.ends(since(self.moved_at), since(self.buffer_moved_at)) {
            account.count_drop(DropKind::Transfer);
            return Err(Failure::Reclaimed);
        }
        if pressure >= Pressure::Throttle && !self.is_throttled {
            self.is_throttled = true;
            self.gate.slow(Limit::BufferShare);
            probe.shrink();
        }
        self.state = Some(account.claim(Shared::Blocked, 1));
        (self.charge, self.measure_at) = (Some(charge), Some(now + INTERVAL));
        Ok(())
    }

    fn is_blocked(&self) -> bool {
        matches!(self.awaited, Awaited::Reader | Awaited::Endpoint)
    }
}
