//! Clients of HTTP/1: reads requests off a connection, one after another.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use bytes::{Buf, BytesMut};
use config::route::{HostMatch, UpstreamProtocol};
use http::Method;
use http::request::Parts;
use tokio::io::{AsyncBufRead, AsyncWrite, AsyncWriteExt};

use super::adapters::{Http1Client, Http1Endpoint, Http2Endpoint, http2_endpoint};
use super::admission::Admission;
use super::client::Client;
use super::decide::decide;
use super::edits::Message;
use super::exchange::{Exchange, Failed};
use super::linger::linger;
use super::log::Transaction;
use super::peer::{Facts, Request};
use super::policy::{self, RequestSettings};
use super::respond::Answer;
use super::upgrade::allowed_upgrade;
use crate::observe::access_log::RequestLine;
use crate::observe::metrics::ClientProtocol;
use crate::timers::Timer;
use crate::upstream::Admitted;
use crate::wire::http1::FieldSlots;
use crate::wire::http1::head::{RequestHead, Version, parse_request};
use crate::wire::http1::refusal::Refusal;
use crate::wire::http1::response::RequestKind;
use crate::wire::http1::rewrite;
use crate::wire::http1::scan::HeadScanner;
use crate::wire::http1::target;
use crate::worker::{SILENCE, Worker};

/// One client connection.
struct Connection<C> {
    io: C,
    client: Client,
    worker: Rc<Worker>,
    timer: Rc<Timer>,
    /// Bytes of the client that no request has claimed yet.
    input: BytesMut,
    /// The request's head as it goes to the endpoint, kept for a second attempt.
    head: BytesMut,
    /// The request under way asks by HEAD, so our own answer has no body either.
    head_only: bool,
}

/// A request that may be forwarded.
struct Plan {
    settings: RequestSettings,
    admission: Option<Box<Admission>>,
    admitted: Admitted,
    rule: Rc<HostMatch>,
    facts: Facts,
    version: Version,
    /// Whether the client may send another request afterwards.
    persistent: bool,
    /// The head for an endpoint of HTTP/2; otherwise it lies in the connection.
    http2: Option<Box<Parts>>,
}

/// What the client asked for, decided.
enum Next {
    Forward(Plan),
    /// Answer it ourselves; the flag says whether the connection has to close.
    Answer(Answer, bool),
}

/// What waiting for a client brought.
enum Waited {
    /// More bytes are in the input.
    Bytes,
    /// The client is gone, or the worker drains and no request has begun.
    Gone,
    /// The deadline has passed.
    Late,
}

/// Serves one client until it leaves, a rule ends the connection, or the worker drains.
///
/// No `async fn`, which would keep its arguments and what becomes of them side by side: most connections are idle, and this is
/// what they take.
pub(crate) fn serve<C>(io: C, client: Client, worker: Rc<Worker>) -> impl Future<Output = ()>
where
    C: AsyncBufRead + AsyncWrite + Unpin,
{
    let timer = client.socket.timer();
    timer.mark_new();
    let mut connection = Connection {
        io,
        client,
        timer,
        input: BytesMut::new(),
        head: BytesMut::new(),
        head_only: false,
        worker,
    };
    async move { connection.run().await }
}

impl<C: AsyncBufRead + AsyncWrite + Unpin> Connection<C> {
    async fn run(&mut self) {
        let mut scanner = HeadScanner::new();
        let mut seen = None;
        loop {
            let next = match self.wait(&mut scanner, seen).await {
                Waited::Bytes => None,
                Waited::Gone => return Box::pin(self.close()).await,
                Waited::Late => Some(Answer::new(408, "request-head-timeout")),
            };
            let mut log = Transaction::begin(ClientProtocol::Http1);
            let next = match next {
                Some(late) => Next::Answer(late, true),
                None => match self.plan(&mut log) {
                    Ok(Some(next)) => next,
                    Ok(None) => {
                        seen = Some(self.input.len());
                        continue;
                    }
                    Err(answer)
                        if answer.reason == Refusal::BadTarget.reason()
                            && target::make_utf8(&mut self.input) =>
                    {
                        (scanner, seen) = (HeadScanner::new(), Some(0));
                        continue;
                    }
                    Err(answer) => Next::Answer(answer, true),
                },
            };
            if !log.is_recorded() && self.worker.settings().access_log {
                // What it asked for cannot be told apart from garbage.
                log.asked(&self.client, RequestLine::default());
            }
            let persistent = match next {
                // Boxed: between requests, which is where most connections are, it takes no room.
                Next::Forward(plan) => Box::pin(self.forward(plan, &mut log)).await,
                Next::Answer(answer, close) => {
                    let sent = Box::pin(self.answer(answer, close, &mut log)).await;
                    sent.then_some(!close)
                }
            };
            log.end(&self.worker);
            match persistent {
                Some(true) => {}
                Some(false) => {
                    let Self {
                        io, timer, worker, ..
                    } = self;
                    return Box::pin(linger(io, timer, worker)).await;
                }
                None => return,
            }
            (scanner, seen) = (HeadScanner::new(), None);
            self.head_only = false;
            self.worker.buffers.give(std::mem::take(&mut self.head));
            if self.input.is_empty() {
                self.worker.buffers.give(std::mem::take(&mut self.input));
                self.timer.mark_idle();
            }
        }
    }

    /// Waits until a whole head may be in the input. `seen` is how much of it was there when it
    /// was found incomplete.
    async fn wait(&mut self, scanner: &mut HeadScanner, seen: Option<usize>) -> Waited {
        let (head, idle, limits) = {
            let snapshot = self.worker.snapshot();
            let settings = &snapshot.settings;
            (
                settings.timeouts.request_head,
                settings.timeouts.client_idle,
                settings.head_limits(),
            )
        };
        // The deadline of a head that has begun runs on.
        if seen.is_none() {
            self.timer
                .set(if self.input.is_empty() { idle } else { head });
        }
        while self.input.len() <= seen.unwrap_or(0) || !scanner.ready(&self.input, &limits) {
            let started = !self.input.is_empty();
            match self.read(started).await {
                Waited::Bytes if !started => {
                    self.timer.mark_busy();
                    self.timer.set(head);
                }
                Waited::Bytes => {}
                Waited::Late if !started => return Waited::Gone,
                other => return other,
            }
        }
        Waited::Bytes
    }

    /// Reads what the client has sent. Between requests a drain ends the wait.
    async fn read(&mut self, started: bool) -> Waited {
        let Self {
            io,
            timer,
            input,
            worker,
            ..
        } = self;
        poll_fn(|cx| {
            match Pin::new(&mut *io).poll_fill_buf(cx) {
                Poll::Ready(Ok([]) | Err(_)) => return Poll::Ready(Waited::Gone),
                Poll::Ready(Ok(data)) => {
                    if input.capacity() == 0 {
                        *input = worker.buffers.take();
                    }
                    input.extend_from_slice(data);
                    let length = data.len();
                    Pin::new(&mut *io).consume(length);
                    return Poll::Ready(Waited::Bytes);
                }
                Poll::Pending => {}
            }
            if !started && worker.closes_idle() {
                return Poll::Ready(Waited::Gone);
            }
            timer.poll_expired(cx).map(|()| Waited::Late)
        })
        .await
    }

    /// Decides on the head at the front of the input. `None`: it is not complete.
    fn plan(&mut self, log: &mut Transaction) -> Result<Option<Next>, Answer> {
        let snapshot = self.worker.snapshot();
        let settings = self.worker.settings();
        let mut slots = FieldSlots::new();
        let request = parse_request(&self.input, &mut slots, &settings.head_limits())
            .map_err(|refusal| Answer::new(refusal.status(), refusal.reason()))?;
        let Some(request) = request else {
            return Ok(None);
        };
        if settings.access_log {
            log.asked(&self.client, request_line(&request));
        }
        log.identify(&settings, &self.client, request.end_to_end_fields());
        let address = log.client_address(&settings, &self.client, request.all_fields());
        let admitted = address.and_then(|address| {
            let target = decide(&snapshot, &self.client.certificate, request.host.name)?;
            let gate = log.routed(target, request.host.name, &self.client.socket, &self.worker);
            let admitted = policy::admit(&gate, settings, target, address, request.framing)?;
            Ok((address, target, admitted))
        });
        let (address, target, (admitted, settings)) = match admitted {
            Ok(admitted) => admitted,
            Err(answer) => {
                // A body that nobody reads would be taken for the next request.
                let close = !request.is_persistent_by_default() || !request.framing.is_bodyless();
                let length = request.len;
                self.head_only = request.method == "HEAD";
                self.input.advance(length);
                return Ok(Some(Next::Answer(answer, close)));
            }
        };
        let upstream = admitted.upstream();
        let upgrade = allowed_upgrade(&request, &settings.upgrades);
        let forwarding = self.client.forwarding(address, request.host.text);
        let method = Method::from_bytes(request.method.as_bytes()).unwrap_or(Method::POST);
        // What switches protocols does so over HTTP/1.1, whatever the endpoint speaks otherwise.
        let http2 = if upstream.protocol == UpstreamProtocol::Http2 && upgrade.is_none() {
            let mut parts = http2_endpoint::head(
                method.clone(),
                request.path,
                request.end_to_end_fields(),
                request.framing,
                &forwarding,
                upstream.is_tls(),
            )?;
            if let Some(edits) = &log.edits {
                edits.apply_to_map(Message::Request, &mut parts.headers);
            }
            Some(Box::new(parts))
        } else {
            if self.head.capacity() == 0 {
                self.head = self.worker.buffers.take();
            }
            self.head.clear();
            rewrite::request_head(&request, &forwarding, upgrade, &mut self.head);
            if let Some(edits) = &log.edits {
                edits.apply_to_head(Message::Request, &mut self.head, 0);
            }
            None
        };
        let plan = Plan {
            facts: Facts {
                may_switch: upgrade.is_some(),
                ..Facts::new(
                    &method,
                    request.all_fields(),
                    request.framing,
                    address,
                    request.host.port,
                )
            },
            version: request.version,
            persistent: request.persistent,
            admitted,
            rule: self.client.share_rule(&target.host),
            settings,
            http2,
            admission: upgrade.map(|_| Box::new(Admission::new(target, address, &self.worker))),
        };
        self.head_only = plan.facts.kind == RequestKind::Head;
        let length = request.len;
        self.input.advance(length);
        Ok(Some(Next::Forward(plan)))
    }

    /// Forwards a request and its answer. `None`: the connection is of no more use.
    /// Otherwise the flag says whether it may carry another request.
    async fn forward(&mut self, plan: Plan, log: &mut Transaction) -> Option<bool> {
        let _serving = self.client.socket.serving();
        let request = Request {
            worker: &self.worker,
            client: &self.client,
            rule: &plan.rule,
            gate: &Rc::clone(plan.admitted.gate()),
            settings: &plan.settings,
            timer: &self.timer,
            facts: plan.facts,
            admission: plan.admission.as_deref(),
        };
        let input = std::mem::take(&mut self.input);
        let mut client =
            Http1Client::new(&request, &mut self.io, input, plan.version, plan.persistent);
        let result = {
            let mut exchange = Exchange::new(&request, &mut client, log);
            match &plan.http2 {
                Some(head) => Box::pin(exchange.run::<Http2Endpoint>(head, plan.admitted)).await,
                None => {
                    exchange
                        .run::<Http1Endpoint<'_>>(&self.head, plan.admitted)
                        .await
                }
            }
        };
        self.input = client.take_input();
        let answer = match result {
            Ok(()) => return Some(client.is_persistent()),
            Err(Failed::Abort(_)) => return None,
            Err(Failed::Answer(answer)) => answer,
        };
        let persistent = plan.persistent && plan.version == Version::Http11;
        let close = !persistent || !plan.facts.framing.is_bodyless() || self.worker.is_draining();
        let sent = Box::pin(self.answer(answer, close, log)).await;
        sent.then_some(!close)
    }

    async fn answer(&mut self, answer: Answer, close: bool, log: &mut Transaction) -> bool {
        let mut out = self.worker.buffers.take();
        answer.write_http1(
            &self.worker.settings().error_pages,
            &self.worker.date(),
            self.head_only,
            close,
            &mut out,
        );
        if let Some(edits) = &log.edits {
            edits.apply_to_head(Message::Error, &mut out, 0);
        }
        log.answered(&self.worker, answer, out.len());
        self.timer
            .set(self.worker.snapshot().settings.timeouts.body_idle);
        let sent = tokio::select! {
            sent = async {
                self.io.write_all(&out).await?;
                self.io.flush().await
            } => sent.is_ok(),
            () = self.timer.expired() => false,
        };
        self.worker.buffers.give(out);
        sent
    }

    /// Closes our side. With a deadline: what was answered before may fill the socket of a client
    /// that reads nothing.
    async fn close(&mut self) {
        self.client.socket.mark_closing();
        if !self.timer.is_evicted() {
            self.timer.mark_busy();
            self.timer.set(SILENCE);
        }
        tokio::select! {
            biased;
            _ = self.io.shutdown() => {}
            () = self.timer.expired() => {}
        }
    }
}

/// What the access log tells of a request of HTTP/1.
pub(crate) fn request_line<'a>(request: &RequestHead<'_, 'a>) -> RequestLine<'a> {
    let agent = request
        .fields
        .iter()
        .find(|field| field.name.eq_ignore_ascii_case("user-agent"));
    RequestLine {
        method: request.method.as_bytes(),
        host: request.host.text.as_bytes(),
        path: request.path.as_bytes(),
        user_agent: agent.map_or(b"", |field| field.value),
    }
}
