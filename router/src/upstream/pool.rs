//! What one worker knows of the endpoints: requests under way, unused connections, who rests.
//!
//! Nothing here is shared between workers, so nothing is locked. Unused connections are taken last
//! in, first out: the others age and are closed before the ingress closes them (its default is
//! 75 s), which is what makes a request on a dying connection rare.

mod choice;
mod ejection;
mod handshakes;
mod private;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use hashbrown::HashMap;
use tokio::io::{AsyncRead, ReadBuf};

use super::admission::{Admission, Descriptor, Gate, Permit};
use super::blame::{Blame, HostId};
use super::connect::{ConnectError, ConnectTimeouts, Wanted, connect};
use super::endpoint::{Endpoint, Upstream};
use super::http2::{Http2Pool, Place};
use super::placement::{Backlog, NodeSubnet, Placement};
use super::presence::is_gone;
use super::receive_buffer::ReceiveBuffer;
use super::rest::Rest;
use super::stream::Stream;
use crate::limits::{Account, Accounts, Budget, Limit};
use crate::observe::metrics::{Connect, Shard};
use crate::settings::ReloadableSettings;
use crate::timers::Timers;
pub(crate) use ejection::Verdict;
use handshakes::Handshakes;
pub(crate) use private::{PrivateSlot, authenticates_connection};

/// Milliseconds for which a connection counts as recently used. The ingress promises to keep it for twice as long.
const RECENT: u64 = 1_000;

/// Which pooled connections an attempt may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reuse {
    Any,
    /// For a request that cannot be repeated: the endpoint may be closing an older one just now.
    Recent,
    Never,
}

/// All endpoints of one worker.
pub(crate) struct Pools {
    timers: Rc<Timers>,
    metrics: Arc<Shard>,
    admission: Admission,
    random: Cell<u64>,
    /// Whether an endpoint may have failed its last request.
    has_suspects: Cell<bool>,
    /// By id, as are `endpoints`. Both hold what is in use or was lately, and nothing else, so that
    /// walking over them costs what the traffic is and not what there are routes.
    upstreams: RefCell<HashMap<u64, Rc<UpstreamState>>>,
    endpoints: RefCell<HashMap<u64, Rc<EndpointState>>>,
}

struct UpstreamState {
    upstream: Arc<Upstream>,
    endpoints: Box<[Rc<EndpointState>]>,
    placement: Placement,
}

/// What one worker knows of one endpoint.
pub(crate) struct EndpointState {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) http2: Http2Pool,
    active: Cell<usize>,
    backlog: Backlog,
    /// The node that it has reported, while it is in use.
    node: Cell<Option<NodeSubnet>>,
    handshakes: Handshakes,
    rest: Rest,
    blame: Blame,
    /// Until when `blame` is kept without an open connection, on the worker's coarse clock.
    blame_expires: Cell<u64>,
    idle: RefCell<Vec<Idle>>,
}

struct Idle {
    stream: Stream,
    receive_buffer: ReceiveBuffer,
    descriptor: Descriptor,
    /// When it was last used and when it is closed, on the worker's coarse clock.
    since: u64,
    expires: u64,
}

/// One request's claim on an endpoint: counted as active until dropped.
pub(crate) struct Lease {
    pub(crate) endpoint: Rc<EndpointState>,
    /// The connection; taken by whoever hands it back or keeps it.
    pub(crate) stream: Stream,
    pub(crate) receive_buffer: ReceiveBuffer,
    /// Whether the connection had carried a request before.
    pub(crate) reused: bool,
    descriptor: Descriptor,
    _permit: Permit,
    pub(crate) active: Active,
}

/// One request's claim on a connection of HTTP/2.
pub(crate) struct Http2Lease {
    pub(crate) endpoint: Rc<EndpointState>,
    pub(crate) place: Place,
    /// Whether the connection had carried a request before.
    pub(crate) reused: bool,
    pub(crate) active: Active,
}

/// Counts a request as active on its endpoint for as long as it lives.
pub(crate) struct Active {
    state: Rc<EndpointState>,
    /// The endpoint was chosen though it is ejected, because no other was left.
    while_ejected: bool,
    /// It counts in the endpoint's backlog.
    is_waiting: Cell<bool>,
}

/// The endpoints that one request has tried.
#[derive(Default)]
pub(crate) struct Tried {
    /// The request's host name, if it speaks HTTP.
    host: Option<HostId>,
    /// These refused or lost a connection, so another attempt is quick and may succeed.
    retryable: Vec<u64>,
    failed: Vec<u64>,
}

/// No endpoint could be connected to.
#[derive(Debug)]
pub(crate) struct NoEndpoint {
    /// What the last one said; `None` when all had been tried already.
    pub(crate) last: Option<ConnectError>,
}

impl Pools {
    pub(crate) fn new(
        timers: Rc<Timers>,
        metrics: Arc<Shard>,
        budget: Arc<Budget>,
        seed: u64,
    ) -> Self {
        Self {
            admission: Admission::new(budget, Arc::clone(&metrics)),
            timers,
            metrics,
            random: Cell::new(seed | 1),
            has_suspects: Cell::new(false),
            upstreams: RefCell::default(),
            endpoints: RefCell::default(),
        }
    }

    /// Where requests for `upstream` are admitted.
    pub(crate) fn gate(&self, upstream: &Arc<Upstream>) -> Rc<Gate> {
        self.admission.gate(upstream)
    }

    pub(crate) fn accounts(&self) -> &Accounts {
        &self.admission.accounts
    }

    /// The account of clients that have not named a tenant's host.
    pub(crate) fn anonymous(&self) -> &Rc<Account> {
        &self.admission.accounts.anonymous
    }

    /// A connection of HTTP/1.1 to the best endpoint that `tried` does not name.
    /// Endpoints that cannot be connected to are passed over and rest.
    pub(crate) async fn http1(
        &self,
        gate: &Rc<Gate>,
        settings: &ReloadableSettings,
        tried: &mut Tried,
        reuse: Reuse,
    ) -> Result<Lease, NoEndpoint> {
        let upstream = &gate.upstream;
        let permit = gate.connection()?;
        let mut last = None;
        loop {
            let Some(state) = self.choose(upstream, settings, tried) else {
                return Err(NoEndpoint { last });
            };
            let active = state.active(self.timers.now());
            if let Some(idle) = state.take_idle(reuse, self.timers.now()) {
                return Ok(idle.lease(active, permit));
            }
            // Boxed: rare beside reuse, and a handshake's state is large in every request's future.
            match Box::pin(self.open(&state, gate, settings, reuse)).await {
                Ok((idle, reused)) => {
                    return Ok(Lease {
                        reused,
                        ..idle.lease(active, permit)
                    });
                }
                Err(ConnectError::Limited(limit)) => return Err(limit.into()),
                Err(error) => {
                    tried.add_failed(&state, &error);
                    last = Some(error);
                }
            }
        }
    }

    /// Opens a connection when it is the request's turn. True: a pooled one became free before that.
    async fn open(
        &self,
        state: &EndpointState,
        gate: &Gate,
        settings: &ReloadableSettings,
        reuse: Reuse,
    ) -> Result<(Idle, bool), ConnectError> {
        let timeouts = &settings.timeouts;
        let descriptor = gate.descriptor(settings)?;
        let turn = state.handshakes.turn().await?;
        let now = self.timers.now();
        if let Some(idle) = state.take_idle(reuse, now) {
            return Ok((idle, true));
        }
        let within = ConnectTimeouts::of(&gate.upstream, timeouts.connect);
        let connecting = turn.connect(|| connect(&state.endpoint, Wanted::Http1, within));
        let stream = connecting
            .await
            .inspect_err(|error| self.failed(state, error, timeouts.ejection))?;
        self.metrics.upstream_connect(Connect::Ok);
        let new = Idle {
            stream,
            receive_buffer: ReceiveBuffer::default(),
            descriptor,
            since: now,
            expires: now,
        };
        Ok((new, false))
    }

    /// A place for a request of HTTP/2 to the best endpoint that `tried` does not name.
    pub(crate) async fn http2(
        &self,
        gate: &Rc<Gate>,
        settings: &ReloadableSettings,
        tried: &mut Tried,
    ) -> Result<Http2Lease, NoEndpoint> {
        let upstream = &gate.upstream;
        let mut last = None;
        loop {
            let Some(endpoint) = self.choose(upstream, settings, tried) else {
                return Err(NoEndpoint { last });
            };
            if self.timers.now() < endpoint.http2.refused_until.get() {
                let error = ConnectError::no_http2();
                tried.add_failed(&endpoint, &error);
                last = Some(error);
                continue;
            }
            let active = endpoint.active(self.timers.now());
            let place = endpoint
                .http2
                .place(&endpoint.endpoint, gate, settings, &self.timers);
            match Box::pin(place).await {
                Ok((place, reused)) => {
                    if !reused {
                        self.metrics.upstream_connect(Connect::Ok);
                    }
                    return Ok(Http2Lease {
                        endpoint,
                        place,
                        reused,
                        active,
                    });
                }
                Err(ConnectError::Limited(limit)) => return Err(limit.into()),
                Err(error) => {
                    let rest = settings.timeouts.ejection;
                    match (&error, endpoint.endpoint.protocol) {
                        // One that is busy works.
                        (ConnectError::Busy, _) => {}
                        // Any client can send gRPC, which must not eject an endpoint that has only HTTP/1.1.
                        (ConnectError::Tls(_), config::route::UpstreamProtocol::Http1) => {
                            endpoint.http2.refused_until.set(self.timers.later(rest))
                        }
                        _ => self.failed(&endpoint, &error, rest),
                    }
                    tried.add_failed(&endpoint, &error);
                    last = Some(error);
                }
            }
        }
    }

    /// Whether an endpoint of an HTTP/1.1 upstream also accepts HTTP/2 by ALPN. The connection stays in the pool.
    pub(crate) async fn offers_http2(
        &self,
        gate: &Rc<Gate>,
        settings: &ReloadableSettings,
    ) -> bool {
        match self.http2(gate, settings, &mut Tried::default()).await {
            Ok(_) => true,
            // A refused or closed connection says nothing about the protocol, and the request retries it.
            Err(error) => matches!(error.last, Some(ConnectError::Tcp(_))),
        }
    }

    /// Keeps a connection whose last exchange ended cleanly.
    pub(crate) fn put(&self, lease: Lease, settings: &ReloadableSettings) {
        let endpoint = Rc::clone(&lease.endpoint);
        let mut idle = endpoint.idle.borrow_mut();
        if idle.len() < settings.limits.idle_per_endpoint && lease.descriptor.may_idle() {
            idle.push(self.idle(lease, settings));
        }
    }

    #[inline]
    fn idle(&self, lease: Lease, settings: &ReloadableSettings) -> Idle {
        Idle {
            stream: lease.stream,
            receive_buffer: lease.receive_buffer,
            descriptor: lease.descriptor,
            since: self.timers.now(),
            expires: self.timers.later(settings.timeouts.upstream_idle),
        }
    }

    /// Closes unused connections that are too old or that the endpoint has closed, and forgets what
    /// is retired, or at rest in every way. What a request still holds lives on with it.
    pub(crate) fn sweep(&self) {
        self.admission.sweep();
        let now = self.timers.now();
        let mut endpoints = self.endpoints.borrow_mut();
        for state in endpoints.values() {
            state.idle.borrow_mut().retain_mut(|idle| {
                idle.expires > now && idle.descriptor.may_idle() && is_quiet(&mut idle.stream)
            });
            state.http2.sweep(now);
            // Another node may take over its address meanwhile.
            if !state.is_awake(now) {
                state.node.set(None);
            }
        }
        self.has_suspects
            .set(endpoints.values().any(|it| it.blame.is_suspect()));
        self.upstreams.borrow_mut().retain(|_, known| {
            known.placement.sweep(now);
            !known.upstream.retired.get() && known.endpoints.iter().any(|it| it.is_awake(now))
        });
        endpoints.retain(|_, state| {
            let retired = state.endpoint.retired.get();
            if retired {
                state.close_unused();
            }
            // An endpoint at rest stays beside one of its upstream that is not.
            !retired && (Rc::strong_count(state) > 1 || state.is_awake(now))
        });
    }

    /// Closes all unused connections.
    pub(crate) fn close_idle(&self) {
        for state in self.endpoints.borrow().values() {
            state.idle.borrow_mut().clear();
            state.http2.close_unused();
        }
    }

    fn upstream_state(&self, upstream: &Arc<Upstream>) -> Rc<UpstreamState> {
        if let Some(known) = self.upstreams.borrow().get(&upstream.id) {
            return Rc::clone(known);
        }
        let mut endpoints = self.endpoints.borrow_mut();
        let states = upstream
            .endpoints
            .iter()
            .map(|endpoint| {
                Rc::clone(endpoints.entry(endpoint.id).or_insert_with(|| {
                    Rc::new(EndpointState {
                        endpoint: Arc::clone(endpoint),
                        http2: Http2Pool::default(),
                        active: Cell::new(0),
                        backlog: Backlog::default(),
                        node: Cell::new(None),
                        handshakes: Handshakes::default(),
                        rest: Rest::default(),
                        blame: Blame::default(),
                        blame_expires: Cell::new(0),
                        idle: RefCell::default(),
                    })
                }))
            })
            .collect();
        let known = Rc::new(UpstreamState {
            upstream: Arc::clone(upstream),
            endpoints: states,
            placement: Placement::default(),
        });
        self.upstreams
            .borrow_mut()
            .insert(upstream.id, Rc::clone(&known));
        known
    }

    /// How many upstreams and endpoints are remembered.
    #[cfg(test)]
    fn known(&self) -> (usize, usize) {
        (self.upstreams.borrow().len(), self.endpoints.borrow().len())
    }

    /// Which endpoints of an upstream rest.
    #[cfg(test)]
    fn rests(&self, upstream: &Arc<Upstream>) -> Vec<bool> {
        let states = &self.upstream_state(upstream).endpoints;
        let rests = states.iter().map(|it| it.rest.is_on());
        rests.collect()
    }
}

impl EndpointState {
    /// Counts a request as active until the value is dropped.
    fn active(self: &Rc<Self>, now: u64) -> Active {
        self.backlog.add(now);
        self.active.set(self.active.get() + 1);
        Active {
            state: Rc::clone(self),
            while_ejected: self.rest.is_on(),
            is_waiting: Cell::new(true),
        }
    }

    /// Closes unused connections, since one of their kind has just been found dead.
    pub(crate) fn distrust_idle(&self) {
        self.idle
            .borrow_mut()
            .retain_mut(|idle| is_quiet(&mut idle.stream));
    }

    /// Whether there is anything to remember about it.
    fn is_awake(&self, now: u64) -> bool {
        self.active.get() > 0
            || self.rest.is_known(now)
            || self.blame_expires.get() > now
            || !self.idle.borrow().is_empty()
            || self.http2.is_open()
    }

    /// Lets go of connections that no request uses.
    fn close_unused(&self) {
        self.idle.borrow_mut().clear();
        self.http2.close();
    }

    fn take_idle(&self, reuse: Reuse, now: u64) -> Option<Idle> {
        let suits = |idle: &mut Idle| match reuse {
            Reuse::Any => true,
            Reuse::Recent => now - idle.since <= RECENT,
            Reuse::Never => false,
        };
        loop {
            let mut idle = self.idle.borrow_mut().pop_if(suits)?;
            if is_quiet(&mut idle.stream) {
                return Some(idle);
            }
        }
    }
}

impl Idle {
    #[inline]
    fn lease(self, active: Active, permit: Permit) -> Lease {
        Lease {
            endpoint: Rc::clone(&active.state),
            stream: self.stream,
            receive_buffer: self.receive_buffer,
            reused: true,
            descriptor: self.descriptor,
            _permit: permit,
            active,
        }
    }
}

impl Lease {
    /// Where the connection leads.
    pub(crate) fn address(&self) -> SocketAddr {
        self.endpoint.endpoint.address
    }
}

impl NoEndpoint {
    /// Why, as a stable token.
    pub(crate) fn reason(&self) -> &'static str {
        match self.last {
            Some(ConnectError::Timeout) => "upstream-connect-timeout",
            Some(ConnectError::Tcp(_)) => "upstream-connect-failed",
            Some(ConnectError::Tls(_)) => "upstream-tls-failed",
            Some(ConnectError::Busy) => "upstream-busy",
            Some(ConnectError::Limited(limit)) => limit.reason(),
            None => "upstream-no-endpoint",
        }
    }

    /// The limit that kept the request from connecting, if that is the cause.
    pub(crate) fn limit(&self) -> Option<Limit> {
        match self.last {
            Some(ConnectError::Limited(limit)) => Some(limit),
            _ => None,
        }
    }
}

impl From<Limit> for NoEndpoint {
    fn from(limit: Limit) -> Self {
        Self {
            last: Some(limit.into()),
        }
    }
}

impl Active {
    pub(crate) fn endpoint(&self) -> &Rc<EndpointState> {
        &self.state
    }

    fn stop_waiting(&self) {
        if self.is_waiting.replace(false) {
            self.state.backlog.remove();
        }
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.stop_waiting();
        self.state.active.set(self.state.active.get() - 1);
    }
}

impl Tried {
    pub(crate) fn for_host(host: HostId) -> Self {
        Self {
            host: Some(host),
            ..Self::default()
        }
    }

    /// Rules `state` out for this request's next attempt.
    pub(crate) fn add(&mut self, state: &EndpointState) {
        self.retryable.push(state.endpoint.id);
    }

    fn add_failed(&mut self, state: &EndpointState, error: &ConnectError) {
        match error {
            ConnectError::Tcp(error) if !is_gone(error) => self.add(state),
            _ => self.failed.push(state.endpoint.id),
        }
    }

    /// Allows the retryable endpoints again. Returns whether there are any.
    pub(crate) fn forget_retryable(&mut self) -> bool {
        !std::mem::take(&mut self.retryable).is_empty()
    }

    fn has(&self, state: &EndpointState) -> bool {
        self.failed.contains(&state.endpoint.id) || self.retryable.contains(&state.endpoint.id)
    }
}

/// Whether an unused connection may carry a request: the endpoint has neither closed it nor sent
/// anything. Unasked-for bytes would be taken for the next answer, so they end the connection.
/// Costs no system call unless the kernel has reported the socket readable.
fn is_quiet(stream: &mut Stream) -> bool {
    let mut cx = Context::from_waker(Waker::noop());
    let mut byte = [0; 1];
    let mut buf = ReadBuf::new(&mut byte);
    matches!(Pin::new(stream).poll_read(&mut cx, &mut buf), Poll::Pending)
}
