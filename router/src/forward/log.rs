//! What is counted and logged of one request. Without an access log nothing is copied.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use super::cdn::reported_client;
use super::client::Client;
use super::edits::Edits;
use super::failure::Failure;
use super::ids::{self, Ids};
use super::respond::Answer;
use crate::limits::Account;
use crate::observe::access_log::{Record, RequestLine};
use crate::observe::metrics::{ClientProtocol, UpstreamConnection};
use crate::route::RouteTarget;
use crate::settings::ReloadableSettings;
use crate::upstream::{Gate, HostId};
use crate::worker::{ClientSocket, Worker};

/// One request, from its head's last byte to its answer's.
pub(crate) struct Transaction {
    started: Instant,
    protocol: ClientProtocol,
    record: Option<Box<Record>>,
    /// Changes to its headers, if the settings or the route ask for any.
    pub(crate) edits: Option<Rc<Edits>>,
    /// Its route's tenant.
    account: Option<Rc<Account>>,
    pub(crate) host: HostId,
    status: u16,
    /// The time until the response head, which is the tenant's latency.
    latency: Option<Duration>,
    reason: Option<&'static str>,
    request_bytes: u64,
    pub(super) response_bytes: u64,
}

impl Transaction {
    /// A request's head is there.
    pub(crate) fn begin(protocol: ClientProtocol) -> Self {
        Self {
            started: Instant::now(),
            protocol,
            record: None,
            edits: None,
            account: None,
            host: HostId::default(),
            status: 0,
            latency: None,
            reason: None,
            request_bytes: 0,
            response_bytes: 0,
        }
    }

    /// Begins a request whose head is unknown, because it was rejected.
    #[cold]
    pub(super) fn unreadable(protocol: ClientProtocol, client: &Client, worker: &Worker) -> Self {
        let mut log = Self::begin(protocol);
        if worker.settings().access_log {
            log.asked(client, RequestLine::default());
        }
        log
    }

    /// Counts and logs a stream or a connection that was rejected without a response.
    pub(super) fn rejected(
        protocol: ClientProtocol,
        client: &Client,
        worker: &Worker,
        reason: &'static str,
    ) {
        let mut log = Self::unreadable(protocol, client, worker);
        log.answered(worker, Answer::new(400, reason), 0);
        log.end(worker);
    }

    /// What the client asked for, if requests are logged.
    pub(crate) fn asked(&mut self, client: &Client, line: RequestLine<'_>) {
        let record = Record::new(
            SystemTime::now(),
            client.peer,
            self.protocol,
            Some(client.tls),
            line,
        );
        self.record = Some(Box::new(record));
    }

    /// Gives the request its identifiers; `fields` are those of its head.
    #[inline]
    pub(crate) fn identify<'a>(
        &mut self,
        settings: &ReloadableSettings,
        client: &Client,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) {
        let Some(ids) = Ids::new(settings.tracing, client.trusted, fields, ids::random) else {
            return;
        };
        if let Some(record) = &mut self.record {
            record.identified(ids.request_id.as_deref(), ids.traceparent.as_deref());
        }
        self.edits = Some(Rc::new(Edits {
            ids: Some(Rc::new(ids)),
            ..Edits::default()
        }));
    }

    /// The client's address: the peer's, unless a trusted CDN reports another in `fields`.
    #[inline]
    pub(crate) fn client_address<'a>(
        &mut self,
        settings: &ReloadableSettings,
        client: &Client,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<IpAddr, Answer> {
        let peer = client.peer.ip();
        if settings.trusted_cdns.is_empty() {
            return Ok(peer);
        }
        let reported = reported_client(&settings.trusted_cdns, peer, fields)?;
        if let (Some(address), Some(record)) = (reported, &mut self.record) {
            record.client = SocketAddr::new(address, 0);
        }
        Ok(reported.unwrap_or(peer))
    }

    /// The client and server name of a passthrough connection, if requests are logged.
    pub(crate) fn passed(&mut self, peer: SocketAddr, name: &str) {
        let line = RequestLine {
            host: name.as_bytes(),
            ..RequestLine::default()
        };
        let record = Record::new(SystemTime::now(), peer, self.protocol, None, line);
        self.record = Some(Box::new(record));
    }

    /// The time since its head arrived.
    pub(crate) fn age(&self) -> Duration {
        self.started.elapsed()
    }

    /// Whether it will be logged.
    pub(crate) fn is_recorded(&self) -> bool {
        self.record.is_some()
    }

    /// Who pays for the request.
    pub(crate) fn account<'a>(&'a self, worker: &'a Worker) -> &'a Rc<Account> {
        self.account.as_ref().unwrap_or(worker.pools.anonymous())
    }

    /// Where the request goes. From now on that tenant pays for its connection too.
    pub(crate) fn routed(
        &mut self,
        target: &RouteTarget,
        host: &str,
        socket: &ClientSocket,
        worker: &Worker,
    ) -> Rc<Gate> {
        let gate = worker.pools.gate(&target.upstream);
        socket.charge_to(self.account.insert(Rc::clone(&gate.account)));
        self.host = HostId::of(host, &target.host);
        if !target.policy.is_empty() && Edits::are_needed_for(&target.policy) {
            Rc::make_mut(self.edits.get_or_insert_default()).policy = target.policy.clone();
        }
        if let Some(record) = &mut self.record {
            record.routed(&target.upstream.tenant, &target.upstream.name);
        }
        gate
    }

    /// A connection for it has been found.
    pub(crate) fn attempted(&mut self, worker: &Worker, endpoint: SocketAddr, reused: bool) {
        worker.metrics.upstream_request(if reused {
            UpstreamConnection::Reused
        } else {
            UpstreamConnection::New
        });
        if let Some(record) = &mut self.record {
            record.endpoint = Some(endpoint);
            record.reused = reused;
        }
    }

    /// It is sent once more.
    pub(crate) fn retried(&mut self, worker: &Worker) {
        worker.metrics.retries.increment();
        if let Some(record) = &mut self.record {
            record.retries += 1;
        }
    }

    /// The endpoint's final response head has been forwarded.
    pub(crate) fn responded(&mut self, status: u16) {
        self.status = status;
        self.latency = Some(self.age());
    }

    /// Counts bytes of both bodies as they move.
    pub(crate) fn transferred(&mut self, worker: &Worker, request: u64, response: u64) {
        self.request_bytes += request;
        self.response_bytes += response;
        worker.metrics.bytes_from_clients.add(request);
        worker.metrics.bytes_to_clients.add(response);
        let mut traffic = self.account(worker).traffic.borrow_mut();
        traffic.received += request;
        traffic.sent += response;
    }

    /// An attempt has failed.
    pub(crate) fn failed(&mut self, failure: &Failure) {
        self.reason = Some(failure.answer().reason);
        if self.status == 0 {
            self.status = failure.answer().status;
        } else if let Some(record) = &mut self.record {
            record.failure_status = Some(failure.answer().status);
        }
    }

    /// The router answers itself.
    pub(crate) fn answered(&mut self, worker: &Worker, answer: Answer, bytes: usize) {
        if answer.status >= 500 && !answer.limited {
            worker.metrics.upstream_faults.increment(answer.reason);
        } else {
            worker.metrics.refusals.increment(answer.reason);
        }
        self.status = answer.status;
        self.reason = Some(answer.reason);
        self.transferred(worker, 0, bytes as u64);
    }

    /// The answer is complete, or given up.
    pub(crate) fn end(mut self, worker: &Worker) {
        let duration = self.started.elapsed();
        worker.metrics.request(self.protocol, self.status, duration);
        let has_latency = self.protocol != ClientProtocol::Passthrough;
        let latency = has_latency.then_some(self.latency.unwrap_or(duration));
        let traffic = &self.account(worker).traffic;
        traffic.borrow_mut().request(self.status, latency);
        if let Some(mut record) = self.record.take() {
            record.status = self.status;
            record.reason = self.reason;
            record.request_bytes = self.request_bytes;
            record.response_bytes = self.response_bytes;
            record.duration = duration;
            worker.log.borrow_mut().push(*record, self.account(worker));
        }
    }
}
