//! Requests to endpoints that speak HTTP/2, whatever the client speaks.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use config::router::Timeouts;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT};
use http::request::Parts;
use http::{Method, Request, StatusCode, Uri, Version as HttpVersion, response};

use super::attempts::Attempts;
use super::failure::Failure;
use super::log::Transaction;
use super::policy::RequestSettings;
use super::respond::Answer;
use super::sending::{Awaits, Sending, Source};
use super::stream::Failed;
use super::verdict::verdict;
use crate::http1::head::Framing;
use crate::http1::response::Fault;
use crate::http1::rewrite::{self, FieldSink, Forwarding};
use crate::http1::target;
use crate::timers::Timer;
use crate::upstream::{Active, Gate, HostId, Place};
use crate::worker::Worker;

/// A request's head as HTTP/2 wants it (RFC 9113, section 8.3.1). Fields follow the same policy as
/// towards HTTP/1.1; framing fields other than a length have no place.
///
/// Expect is kept for [`expects_continue`], and not sent.
pub(crate) fn head<'a>(
    method: Method,
    path: &str,
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    framing: Framing,
    forwarding: &Forwarding<'a>,
    tls: bool,
) -> Result<Parts, Answer> {
    let uri = Uri::builder()
        .scheme(if tls { "https" } else { "http" })
        .authority(forwarding.host)
        .path_and_query(&*target::for_http2(path))
        .build()
        .map_err(|_| Answer::new(400, "bad-target"))?;
    let mut request = Request::new(());
    *request.method_mut() = method;
    *request.uri_mut() = uri;
    *request.version_mut() = HttpVersion::HTTP_2;
    rewrite::request_fields(fields, forwarding, request.headers_mut());
    if let Framing::Length(length) = framing {
        request.headers_mut().field(
            b"content-length",
            itoa::Buffer::new().format(length).as_bytes(),
        );
    }
    Ok(request.into_parts().0)
}

/// Whether this is a gRPC call. gRPC-Web is not, and works over HTTP/1.1.
pub(crate) fn is_grpc(parts: &Parts) -> bool {
    let suffix = || {
        parts
            .headers
            .get(CONTENT_TYPE)?
            .as_bytes()
            .strip_prefix(b"application/grpc")
    };
    parts.method == Method::POST && matches!(suffix(), Some([] | [b'+' | b';', ..]))
}

/// Whether the client waits for `100 Continue` before it sends its body.
///
/// Many servers never send it over HTTP/2, NGINX for one, so the router does: once the head is on its
/// way to an endpoint, and to no client whose request found none.
pub(crate) fn expects_continue(parts: &Parts) -> bool {
    parts.headers.contains_key(EXPECT)
}

/// An answer whose head has come. Its request may still be on its way.
pub(crate) struct Arrived {
    pub(crate) head: response::Parts,
    pub(crate) body: RecvStream,
    /// The method or the status rules out a body, whatever the stream still brings.
    pub(crate) forbids_body: bool,
    pub(crate) upload: Sending,
    out: SendStream<Bytes>,
    /// After the streams, so that nobody takes the place before they have ended.
    place: Place,
    active: Active,
    host: HostId,
}

impl Arrived {
    /// Reports to the pools how the exchange ended.
    pub(crate) fn report(
        &self,
        (worker, settings): (&Worker, &RequestSettings),
        gate: &Rc<Gate>,
        failure: Option<&Failure>,
    ) {
        let verdict = verdict(
            Some(self.head.status.as_u16()),
            failure,
            true,
            Duration::default,
        );
        worker
            .pools
            .report(&gate.upstream, &self.active, self.host, verdict, settings);
    }

    pub(crate) fn is_upload_blocked(&self) -> bool {
        self.upload.awaits() == Awaits::Endpoint
    }

    /// Moves the rest of the request on. True if anything moved.
    pub(crate) fn poll_upload(
        &mut self,
        source: &mut impl Source,
        cx: &mut Context<'_>,
    ) -> Result<bool, Failure> {
        self.upload.poll(source, (&mut self.out, &self.place), cx)
    }
}

/// Gives an answer up that stands still: whoever is waited for has a time of his own.
#[derive(Default)]
pub(crate) struct Stall {
    /// The client, that is to take more; else the endpoint is to send more.
    sending: Option<bool>,
}

impl Stall {
    /// Ready with whoever has let his time pass. `moved`: it begins anew.
    pub(crate) fn poll(
        &mut self,
        (moved, sending): (bool, bool),
        (settings, timer): (&RequestSettings, &Timer),
        cx: &mut Context<'_>,
    ) -> Poll<Failure> {
        if moved || self.sending != Some(sending) {
            self.sending = Some(sending);
            timer.set(match sending {
                true => settings.timeouts().body_idle,
                false => settings.timeouts().response_idle,
            });
        }
        timer.poll_expired(cx).map(|()| match sending {
            true => Failure::ClientGone,
            false => Failure::UpstreamStalled,
        })
    }
}

/// What came of an attempt that brought no answer.
enum Broken {
    /// The endpoint's stream or connection ended.
    Endpoint(h2::Error),
    /// Anything else; another attempt would not help.
    Exchange(Failure),
}

/// Sends a request and waits for the answer's head. What an endpoint has not looked at is sent anew;
/// a request without a body that died before an answer is sent once more if that is safe.
pub(crate) async fn send(
    (worker, settings, timer): (&Worker, &RequestSettings, &Timer),
    gate: &Rc<Gate>,
    (parts, bodyless): (&Parts, bool),
    source: &mut impl Source,
    log: &mut Transaction,
) -> Result<Arrived, Failed> {
    let mut attempts = Attempts::default();
    let mut upload = Sending::new(bodyless, settings.body_limit());
    loop {
        let lease = tokio::select! {
            biased;
            lease = attempts.lease_http2(&worker.pools, gate, settings) => lease?,
            () = poll_fn(|cx| source.poll_gone(cx)) => {
                return Err(Failed::Exchange(Failure::ClientGone));
            }
        };
        log.attempted(worker, lease.endpoint.endpoint.address, lease.reused);
        let mut request = Request::from_parts(parts.clone(), ());
        request.headers_mut().remove(EXPECT);
        let report = |failure: &Failure, shared, log: &Transaction| {
            let verdict = verdict(None, Some(settings.for_verdict(failure)), shared, || {
                log.age()
            });
            worker
                .pools
                .report(&gate.upstream, &lease.active, log.host, verdict, settings);
        };
        let (error, unread) = match lease.place.open(request, bodyless) {
            Ok((answer, mut out)) => {
                let under_way = (&mut upload, &mut out, &lease.place);
                match exchange(answer, under_way, source, (settings, timer)).await {
                    Ok(response) => {
                        upload.forget();
                        let (mut head, body) = response.into_parts();
                        if let Err(failure) = check_length(&mut head) {
                            report(&failure, false, log);
                            return Err(Failed::Exchange(failure));
                        }
                        return Ok(Arrived {
                            forbids_body: parts.method == Method::HEAD
                                || matches!(head.status.as_u16(), 204 | 304),
                            head,
                            body,
                            upload,
                            out,
                            place: lease.place,
                            active: lease.active,
                            host: log.host,
                        });
                    }
                    Err(Broken::Exchange(failure)) => {
                        report(&failure, lease.reused, log);
                        log.transferred(None, upload.bytes, 0);
                        return Err(Failed::Exchange(failure));
                    }
                    Err(Broken::Endpoint(error)) => {
                        let unread = is_unread(&error);
                        (error, unread)
                    }
                }
            }
            // The connection ended before this request was on it.
            Err(error) => (error, true),
        };
        tracing::debug!(%error, unread, "request over HTTP/2 failed");
        let refused = error.reason() == Some(Reason::REFUSED_STREAM);
        if unread && upload.rewind(bodyless) && attempts.anew(&lease, refused) {
            log.retried(worker);
            continue;
        }
        let failure = match error.get_io() {
            Some(error) => Failure::of_upstream(error),
            None => Failure::UpstreamGone,
        };
        report(&failure, lease.reused || error.is_reset(), log);
        let request = (bodyless, parts.method.is_idempotent());
        if !attempts.again_http2((&worker.pools, settings), &lease, &failure, request) {
            log.transferred(None, upload.bytes, 0);
            return Err(Failed::Exchange(failure));
        }
        log.retried(worker);
    }
}

/// Holds Content-Length to the rules for HTTP/1 endpoints: at most one, and none in a 204 (RFC 9110,
/// section 8.6).
fn check_length(head: &mut response::Parts) -> Result<(), Failure> {
    if head.headers.get_all(CONTENT_LENGTH).iter().count() > 1 {
        return Err(Failure::UpstreamHead(Fault::RepeatedLength));
    }
    if head.status == StatusCode::NO_CONTENT {
        head.headers.remove(CONTENT_LENGTH);
    }
    Ok(())
}

/// Whether the endpoint says that it has not looked at a request: its stream is above the last one
/// that a GOAWAY names, or was refused (RFC 9113, section 8.7). h2 ends no other streams with the
/// endpoint's GOAWAY.
fn is_unread(error: &h2::Error) -> bool {
    let refused = error.reason() == Some(Reason::REFUSED_STREAM);
    error.is_remote() && (error.is_go_away() || refused)
}

/// Moves the request on until the answer's head is there.
async fn exchange<S: Source>(
    mut answer: h2::client::ResponseFuture,
    (upload, out, place): (&mut Sending, &mut SendStream<Bytes>, &Place),
    source: &mut S,
    (settings, timer): (&RequestSettings, &Timer),
) -> Result<http::Response<RecvStream>, Broken> {
    let mut awaited = None;
    poll_fn(|cx| {
        let moved = match upload.poll(source, (out, place), cx) {
            Ok(moved) => moved,
            Err(failure) => return Poll::Ready(Err(Broken::Exchange(failure))),
        };
        if let Poll::Ready(answer) = Pin::new(&mut answer).poll(cx) {
            return Poll::Ready(answer.map_err(Broken::Endpoint));
        }
        if source.poll_gone(cx).is_ready() {
            return Poll::Ready(Err(Broken::Exchange(Failure::ClientGone)));
        }
        if moved || awaited != Some(upload.awaits()) {
            awaited = Some(upload.awaits());
            timer.set_blocked(awaited == Some(Awaits::Endpoint));
            match patience::<S>(upload.awaits(), settings.timeouts()) {
                Some(patience) => timer.set(patience),
                None => timer.clear(),
            }
        }
        timer.poll_expired(cx).map(|()| {
            Err(Broken::Exchange(match upload.awaits() {
                Awaits::Client => Failure::ClientStalled,
                Awaits::Endpoint | Awaits::Nothing => Failure::UpstreamStalled,
            }))
        })
    })
    .await
}

fn patience<S: Source>(awaits: Awaits, timeouts: &Timeouts) -> Option<Duration> {
    match awaits {
        Awaits::Client => Some(S::patience(timeouts)),
        Awaits::Endpoint => Some(timeouts.body_idle),
        Awaits::Nothing => Some(timeouts.response_head).filter(|patience| !patience.is_zero()),
    }
}
