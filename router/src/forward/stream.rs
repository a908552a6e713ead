//! One stream of a client of HTTP/2: decided, forwarded, answered.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use config::route::UpstreamProtocol;
use config::router::ErrorPage;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};

use super::abandoned::{Answered, Answering};
use super::attempts::Attempts;
use super::client::Client;
use super::decide::decide;
use super::edits::{Edits, Message};
use super::failure::Failure;
use super::h2_request::{authority, fields, framing, path, request_line, write_head};
use super::h2_to_h1::{Ended, StreamExchange};
use super::h2_to_h2;
use super::http2_upstream;
use super::log::Transaction;
use super::policy;
use super::respond::{self, Answer};
use super::verdict::verdict;
use crate::observe::metrics::ClientProtocol;
use crate::upstream::Upload;
use crate::worker::Worker;

/// Room for a usual request head.
const HEAD_BYTES: usize = 1024;
/// How long a client may take to end a request that has been answered before.
const LINGER: Duration = Duration::from_millis(100);

/// Serves one stream. True if it was answered before its end: then the client may still send.
pub(crate) async fn serve(
    request: Request<RecvStream>,
    (respond, answered): (SendResponse<Bytes>, Answered),
    client: Rc<Client>,
    worker: Rc<Worker>,
    taken: Rc<Cell<u64>>,
) -> bool {
    let mut log = Transaction::begin(ClientProtocol::Http2);
    let mut reply = Reply {
        respond,
        body: None,
        abandonable: request
            .headers()
            .contains_key(CONTENT_LENGTH)
            .then_some(answered),
        answering: None,
        edits: None,
        head_only: request.method() == Method::HEAD,
    };
    let (parts, body) = request.into_parts();
    let (body, whole) = Upload::new(body, taken);
    match forward(&parts, body, &mut reply, &client, &worker, &mut log).await {
        Ok(()) => {}
        Err(Failed::Answer(answer)) => {
            let bytes = reply.answer(answer, &worker, log.edits.as_deref());
            log.answered(&worker, answer, bytes);
        }
        Err(Failed::Exchange(failure)) => {
            log.failed(&failure);
            if reply.body.is_some() || matches!(failure, Failure::ClientGone) {
                worker.metrics.h2_streams_reset.increment();
            }
            if reply.body.is_some() {
                // The answer has begun: only a reset tells that it is not whole.
                reply.reset();
            } else if !matches!(failure, Failure::ClientGone) {
                let answer = failure.answer();
                let bytes = reply.answer(answer, &worker, log.edits.as_deref());
                log.answered(&worker, answer, bytes);
            }
        }
    }
    log.end(&worker);
    let early = whole.is_some_and(|whole| !whole.get());
    if early {
        reply.linger(&worker).await;
    }
    early
}

/// Why a stream was not forwarded to its end.
pub(crate) enum Failed {
    Answer(Answer),
    Exchange(Failure),
}

impl From<Answer> for Failed {
    fn from(answer: Answer) -> Self {
        Self::Answer(answer)
    }
}

/// The client's side of the answer.
pub(crate) struct Reply {
    pub(crate) respond: SendResponse<Bytes>,
    /// Present once a final head has been sent.
    pub(crate) body: Option<SendStream<Bytes>>,
    pub(crate) head_only: bool,
    /// Present if the request has announced the length of its body.
    abandonable: Option<Answered>,
    answering: Option<Answering>,
    edits: Option<Rc<Edits>>,
}

async fn forward(
    parts: &Parts,
    body: Upload,
    reply: &mut Reply,
    client: &Client,
    worker: &Rc<Worker>,
    log: &mut Transaction,
) -> Result<(), Failed> {
    let snapshot = worker.snapshot();
    let settings = worker.settings();
    if settings.access_log {
        log.asked(client, request_line(parts));
    }
    log.identify(&settings, client, fields(&parts.headers));

    let authority = authority(parts)?;
    let framing = framing(parts, &body)?;
    let path = path(parts)?;
    let address = log.client_address(&settings, client, fields(&parts.headers))?;
    let target = decide(&snapshot, &client.certificate, authority.name)?;
    let gate = log.routed(target, authority.name, &client.socket, worker);
    let (admitted, settings) = &policy::admit(&gate, settings, target, address, framing)?;
    let _serving = client.socket.serving();
    reply.edits.clone_from(&log.edits);
    let upstream = admitted.upstream();
    drop(snapshot);
    let forwarding = client.forwarding(address, authority.text);
    if upstream.protocol == UpstreamProtocol::Http2
        || upstream.is_tls()
            && http2_upstream::is_grpc(parts)
            && Box::pin(worker.pools.offers_http2(&gate, settings)).await
    {
        let mut parts = http2_upstream::head(
            parts.method.clone(),
            path,
            fields(&parts.headers),
            framing,
            &forwarding,
            upstream.is_tls(),
        )?;
        if let Some(edits) = &log.edits {
            edits.apply_to_map(Message::Request, &mut parts.headers);
        }
        let body = (body, framing);
        let over = h2_to_h2::forward(&parts, body, reply, worker, settings, &gate, log);
        // Boxed, so that the usual stream's task stays small.
        return Box::pin(over).await;
    }
    let mut head = BytesMut::with_capacity(HEAD_BYTES);
    write_head(parts, path, framing, &forwarding, &mut head);
    if let Some(edits) = &log.edits {
        edits.apply_to_head(Message::Request, &mut head, 0);
    }
    let bodyless = framing.is_bodyless();
    let mut attempts = Attempts::default();
    let mut body = Some(body);
    loop {
        let mut lease = attempts.lease(&worker.pools, &gate, settings).await?;
        log.attempted(worker, lease.address(), lease.reused);
        let timer = worker.timers.stream_timer(log.account(worker));
        let mut exchange = StreamExchange::new(
            (reply, &mut lease.stream),
            (body.take_if(|_| !bodyless), framing),
            (head.clone(), &worker.buffers),
            (&timer, settings),
        );
        let result = exchange.run().await;
        let Ended {
            status,
            heard,
            persistent,
            bytes: (sent, received),
        } = exchange.end();
        log.transferred(status, sent, received);
        let failure = result.as_ref().err().map(|it| settings.for_verdict(it));
        let verdict = verdict(status, failure, lease.reused, || log.age());
        worker
            .pools
            .report(upstream, &lease.active, log.host, verdict, settings);
        match result {
            Ok(()) => {
                if persistent {
                    worker.pools.put(lease, settings);
                }
                return Ok(());
            }
            Err(failure)
                if attempts.again(
                    (&worker.pools, settings),
                    &lease,
                    (&failure, heard),
                    (bodyless, parts.method.is_idempotent()),
                ) =>
            {
                log.retried(worker);
            }
            Err(failure) => return Err(Failed::Exchange(failure)),
        }
    }
}

impl Reply {
    /// Sends the final head. `ends`: it is the whole answer.
    pub(crate) fn begin(
        &mut self,
        mut response: Response<()>,
        ends: bool,
    ) -> Result<&mut SendStream<Bytes>, Failure> {
        if let Some(edits) = &self.edits {
            edits.apply_to_map(Message::Response, response.headers_mut());
        }
        let answered = self.abandonable.take();
        self.answering = answered.map(|answered| answered.begin(self.respond.stream_id().into()));
        let sent = self.respond.send_response(response, ends);
        Ok(self.body.insert(sent.map_err(|_| Failure::ClientGone)?))
    }

    /// Answers in the router's own name; how many bytes that is.
    fn answer(&mut self, answer: Answer, worker: &Worker, edits: Option<&Edits>) -> usize {
        let (content_type, body) = answer.body(&worker.settings().error_pages);
        let mut response = Response::new(());
        *response.status_mut() =
            StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let headers = response.headers_mut();
        if let Ok(date) = HeaderValue::from_str(&worker.date()) {
            headers.insert(DATE, date);
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(CONTENT_LENGTH, body.len().into());
        if worker.settings().error_pages.get(answer.status).is_some() {
            let (name, value) = ErrorPage::HEADER;
            headers.insert(name, HeaderValue::from_static(value));
        }
        if answer.limited {
            headers.insert(RETRY_AFTER, HeaderValue::from_static(respond::RETRY_AFTER));
        }
        if let Some(edits) = edits {
            edits.apply_to_map(Message::Error, headers);
        }
        // `begin` would treat it as an endpoint's response.
        self.edits = None;
        let length = body.len();
        let ends = self.head_only;
        if let Ok(out) = self.begin(response, ends)
            && !ends
        {
            // A client that has gone needs no answer.
            let _ = out.send_data(body, true);
        }
        length
    }

    /// The answer is whole and the request is not. Letting go of the stream tells the client to stop
    /// (RST_STREAM with NO_ERROR; RFC 9113, section 8.1). Clients that find that right behind the last
    /// bytes lose some of them, so they get a moment to end the stream themselves; what they send
    /// until then is thrown away by h2, and they get no credit for more.
    async fn linger(&mut self, worker: &Worker) {
        let timer = worker.timers.timer();
        timer.set(LINGER);
        tokio::select! {
            _ = poll_fn(|cx| self.poll_reset(cx)) => {}
            () = timer.expired() => {}
        }
    }

    /// Ready once the client has reset the stream, or is gone.
    pub(super) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.body {
            Some(body) => body.poll_reset(cx).map(drop),
            None => self.respond.poll_reset(cx).map(drop),
        }
    }

    fn reset(&mut self) {
        if let Some(body) = &mut self.body {
            body.send_reset(Reason::INTERNAL_ERROR);
        }
    }
}
