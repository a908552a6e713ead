//! A stream to an HTTP/2 endpoint during one attempt.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT};
use http::request::Parts;
use http::{Method, StatusCode, Uri, Version as HttpVersion, response};

use crate::forward::attempts::{Attempts, Reached};
use crate::forward::failure::Failure;
use crate::forward::h2_request::fields;
use crate::forward::peer::{Closed, Endpoint, Head, Peer, Piece, Request, Trailers};
use crate::forward::respond::Answer;
use crate::upstream::{Active, Http2Lease};
use crate::wire::http1::head::{Framing, declared_length};
use crate::wire::http1::response::{Fault, RequestKind, ResponseFraming};
use crate::wire::http1::rewrite::{self, FieldSink, Forwarding};
use crate::wire::http1::target;
use crate::worker::MOST_BYTES;

/// An acknowledgement this soon after a request may be for earlier data.
const ACK_DELAY: Duration = Duration::from_millis(100);
/// About as long as TCP keepalive takes on a connection that has nothing to retransmit.
const MAX_SILENCE: Duration = Duration::from_secs(20);

pub(in crate::forward) struct Http2Endpoint {
    /// Absent if the connection ended before the request was on it.
    stream: Option<(ResponseFuture, SendStream<Bytes>)>,
    /// Present after the head of a response that has a body.
    body: Option<RecvStream>,
    /// Request data that waits for the endpoint's window.
    pending: Bytes,
    /// Nothing follows `pending`.
    has_ended: bool,
    /// When the head or a part of `pending` was last sent.
    sent_at: Instant,
    kind: RequestKind,
    is_repeatable: bool,
    reached: Reached,
    /// After the streams, so that nobody takes the place before they have ended.
    lease: Http2Lease,
}

impl Peer for Http2Endpoint {
    const IS_MULTIPLEXED: bool = true;

    fn poll_piece(&mut self, _: usize, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(Ok(Piece::END));
        };
        if let Some(data) = ready!(body.poll_data(cx)) {
            let data = data.map_err(|_| Failure::UpstreamGone)?;
            let _ = body.flow_control().release_capacity(data.len());
            return Poll::Ready(Ok(Piece::new(data, body.is_end_stream())));
        }
        Poll::Ready(match ready!(body.poll_trailers(cx)) {
            Ok(Some(trailers)) => Ok(Piece::Trailers(Trailers::new(fields(&trailers)))),
            Ok(None) => Ok(Piece::END),
            Err(_) => Err(Failure::UpstreamGone),
        })
    }

    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Closed>> {
        self.poll_flush(cx).map_ok(|()| MOST_BYTES)
    }

    fn send(&mut self, piece: Piece) -> Result<(), Closed> {
        if self.has_ended {
            return Ok(());
        }
        self.has_ended = piece.is_end();
        let (_, out) = self.stream.as_mut().ok_or(Closed)?;
        let sent = match piece {
            Piece::Trailers(trailers) => out.send_trailers(trailers.to_map()),
            Piece::Last(data) if data.is_empty() => out.send_data(data, true),
            Piece::Data(data) | Piece::Last(data) => {
                self.pending = data;
                Ok(())
            }
        };
        sent.map_err(|_| Closed)
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        let (_, out) = self.stream.as_mut().ok_or(Closed)?;
        while !self.pending.is_empty() {
            out.reserve_capacity(self.pending.len());
            let room = match out.capacity() {
                0 => out.poll_capacity(cx),
                room => Poll::Ready(Some(Ok(room))),
            };
            self.lease.place.set_blocked(room.is_pending());
            let Some(Ok(room)) = ready!(room) else {
                return Poll::Ready(Err(Closed));
            };
            let data = self.pending.split_to(room.min(self.pending.len()));
            let is_last = self.has_ended && self.pending.is_empty();
            out.send_data(data, is_last).map_err(|_| Closed)?;
            self.sent_at = Instant::now();
        }
        Poll::Ready(Ok(()))
    }

    fn buffered_bytes(&mut self) -> usize {
        let unread = self
            .body
            .as_mut()
            .map(|it| it.flow_control().used_capacity());
        self.pending.len() + unread.unwrap_or(0)
    }

    fn idle_time(&self) -> Option<Duration> {
        Some(self.sent_at.elapsed())
    }
}

impl<'a> Endpoint<'a> for Http2Endpoint {
    type Head = Parts;

    async fn open(
        request: &'a Request<'a>,
        head: &Parts,
        attempts: &mut Attempts,
    ) -> Result<Self, Answer> {
        let pools = &request.worker.pools;
        let lease = attempts
            .lease_http2(pools, request.gate, request.settings)
            .await?;
        let mut head = http::Request::from_parts(head.clone(), ());
        head.headers_mut().remove(EXPECT);
        let has_ended = request.facts.framing.is_bodyless();
        Ok(Self {
            stream: lease.place.open(head, has_ended).ok(),
            body: None,
            pending: Bytes::new(),
            has_ended,
            sent_at: Instant::now(),
            kind: request.facts.kind,
            is_repeatable: request.facts.is_repeatable,
            reached: Reached::Unknown,
            lease,
        })
    }

    /// Many servers never send it over HTTP/2, NGINX for one.
    fn omits_continue(head: &Parts) -> bool {
        head.headers.contains_key(EXPECT)
    }

    fn poll_head(
        &mut self,
        _: usize,
        cx: &mut Context<'_>,
        deliver: impl FnOnce(Head<'_>) -> Result<(), Closed>,
    ) -> Poll<Result<u16, Failure>> {
        let Some((response, _)) = &mut self.stream else {
            self.reached = Reached::Nothing;
            return Poll::Ready(Err(Failure::UpstreamGone));
        };
        let response = ready!(Pin::new(response).poll(cx)).map_err(|error| {
            tracing::debug!(%error, "request over HTTP/2 failed");
            self.reached = reached(&error);
            error
                .get_io()
                .map_or(Failure::UpstreamGone, Failure::of_upstream)
        })?;
        self.reached = Reached::Response;
        let (mut parts, body) = response.into_parts();
        let status = parts.status.as_u16();
        if status < 200 {
            return Poll::Ready(Err(Failure::UpstreamProtocol("upstream-unexpected-switch")));
        }
        check_length(&mut parts)?;
        let framing = if self.kind == RequestKind::Head || matches!(status, 204 | 304) {
            ResponseFraming::None
        } else if body.is_end_stream() {
            ResponseFraming::Length(0)
        } else {
            self.body = Some(body);
            let length = declared_length(fields(&parts.headers))
                .map_err(|_| Failure::UpstreamHead(Fault::BadLength))?;
            length.map_or(ResponseFraming::Chunked, ResponseFraming::Length)
        };
        let head = Head::Http2 {
            parts: &parts,
            framing,
            has_ended: self.body.is_none(),
        };
        deliver(head).map_err(|Closed| Failure::ClientGone)?;
        Poll::Ready(Ok(status))
    }

    fn active(&self) -> &Active {
        &self.lease.active
    }

    fn is_reused(&self) -> bool {
        self.lease.reused
    }

    fn reached(&self) -> Reached {
        self.reached
    }

    /// The unacknowledged bytes may be other streams'. A request that arrived before the silence waits longer,
    /// unless another endpoint can take it.
    fn is_lost(&self, timeout: Duration) -> bool {
        if self.is_repeatable {
            return self.lease.place.is_unacknowledged(timeout);
        }
        let since_arrival = self.sent_at.elapsed().saturating_sub(ACK_DELAY);
        self.lease
            .place
            .is_unacknowledged(since_arrival.min(MAX_SILENCE).max(timeout))
    }

    /// h2 cannot shrink the window of one stream.
    fn shrink(&mut self) {}

    fn distrust_pool(&self) {
        self.lease.endpoint.http2.distrust(&self.lease.place);
    }

    /// The connection has never left its pool.
    fn release(self) {}
}

/// A request's head as HTTP/2 wants it (RFC 9113, section 8.3.1). Fields follow the same policy as
/// towards HTTP/1.1; framing fields other than a length have no place.
///
/// Expect is kept for [`Endpoint::omits_continue`], and not sent.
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
    let mut request = http::Request::new(());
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

/// An endpoint has not processed a stream that it refuses, or that is above the last one that its GOAWAY names
/// (RFC 9113, section 8.7). h2 ends no other streams with the endpoint's GOAWAY.
fn reached(error: &h2::Error) -> Reached {
    if error.is_remote() && error.reason() == Some(Reason::REFUSED_STREAM) {
        Reached::Refused
    } else if error.is_remote() && error.is_go_away() {
        Reached::Nothing
    } else if error.is_reset() {
        Reached::Reset
    } else {
        Reached::Unknown
    }
}
