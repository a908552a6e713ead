//! Requests to endpoints that speak HTTP/2, whatever the client speaks.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use config::router::Timeouts;
use h2::{Reason, RecvStream, SendStream};
use http::header::EXPECT;
use http::request::Parts;
use http::{Method, Request, Uri, Version as HttpVersion, response};

use super::attempts::Attempts;
use super::failure::Failure;
use super::log::Transaction;
use super::respond::Answer;
use super::sending::{Awaits, Sending, Source};
use super::stream::Failed;
use crate::http1::head::Framing;
use crate::http1::rewrite::{self, FieldSink, Forwarding};
use crate::settings::Settings;
use crate::timers::Timer;
use crate::upstream::{Active, Place, Upstream};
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
        .path_and_query(path)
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
    pub(crate) upload: Sending,
    out: SendStream<Bytes>,
    /// After the streams, so that nobody takes the place before they have ended.
    place: Place,
    _active: Active,
}

impl Arrived {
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
        (settings, timer): (&Settings, &Timer),
        cx: &mut Context<'_>,
    ) -> Poll<Failure> {
        if moved || self.sending != Some(sending) {
            self.sending = Some(sending);
            timer.set(match sending {
                true => settings.timeouts.body_idle,
                false => settings.timeouts.response_idle,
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
    (worker, settings, timer): (&Worker, &Settings, &Timer),
    upstream: &Arc<Upstream>,
    (parts, bodyless): (&Parts, bool),
    source: &mut impl Source,
    log: &mut Transaction,
) -> Result<Arrived, Failed> {
    let mut attempts = Attempts::default();
    let mut upload = Sending::new(bodyless);
    loop {
        let lease = tokio::select! {
            biased;
            lease = attempts.lease_http2(&worker.pools, upstream, settings) => lease?,
            () = poll_fn(|cx| source.poll_gone(cx)) => {
                return Err(Failed::Exchange(Failure::ClientGone));
            }
        };
        log.attempted(worker, lease.endpoint.endpoint.address, lease.reused);
        let mut request = Request::from_parts(parts.clone(), ());
        request.headers_mut().remove(EXPECT);
        let (error, unread) = match lease.place.open(request, bodyless) {
            Ok((answer, mut out)) => {
                let under_way = (&mut upload, &mut out, &lease.place);
                match exchange(answer, under_way, source, (settings, timer)).await {
                    Ok(response) => {
                        upload.forget();
                        let (head, body) = response.into_parts();
                        return Ok(Arrived {
                            head,
                            body,
                            upload,
                            out,
                            place: lease.place,
                            _active: lease.active,
                        });
                    }
                    Err(Broken::Exchange(failure)) => {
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
        let request = (bodyless, parts.method.is_idempotent());
        if !attempts.again_http2((&worker.pools, settings), &lease, &failure, request) {
            log.transferred(None, upload.bytes, 0);
            return Err(Failed::Exchange(failure));
        }
        log.retried(worker);
    }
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
    (settings, timer): (&Settings, &Timer),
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
            match patience::<S>(upload.awaits(), &settings.timeouts) {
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
