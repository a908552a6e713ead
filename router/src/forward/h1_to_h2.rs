//! A request of a client of HTTP/1 and its answer from an endpoint of HTTP/2.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use config::router::Timeouts;
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use tokio::io::{AsyncBufRead, AsyncWrite};

use super::edits::Message;
use super::failure::Failure;
use super::h1_to_h1::Request as Facts;
use super::h2_request::fields;
use super::http2_upstream::{self, Arrived, Stall, expects_continue};
use super::log::Transaction;
use super::policy::RequestSettings;
use super::respond::Answer;
use super::sending::{Piece, Source};
use super::stream::Failed;
use crate::http1::body::{self, BodyDecoder, Decoded, Event};
use crate::http1::head::{Framing, Version};
use crate::http1::rewrite::{self, FieldSink};
use crate::timers::Timer;
use crate::upstream::Gate;
use crate::worker::{MOST_BYTES, Worker};

/// Pieces of a body up to this size are copied, so that they do not hold a whole buffer each.
const COPIED: usize = 4096;

/// A client of HTTP/1 whose request goes to an endpoint of HTTP/2.
pub(crate) struct FromHttp1<'a, C> {
    pub(crate) io: &'a mut C,
    pub(crate) input: &'a mut BytesMut,
    pub(crate) timer: &'a Timer,
    pub(crate) settings: &'a RequestSettings,
    pub(crate) framing: Framing,
    pub(crate) facts: Facts,
}

/// How an exchange from HTTP/1 to HTTP/2 failed.
pub(crate) enum FromHttp1Error {
    /// Nothing has been answered: this is the answer.
    Answer(Answer),
    /// The client has seen a part of the answer, or is gone.
    Begun(Failure),
}

/// The client's connection during one exchange.
struct Client<'a, C> {
    io: &'a mut C,
    input: &'a mut BytesMut,
    decoder: BodyDecoder,
    trailers: Option<HeaderMap>,
    /// It waits for `100 Continue`.
    expects: bool,
    /// What it is to get next.
    out: BytesMut,
    unflushed: bool,
}

/// How the answer's body is framed for the client.
#[derive(Clone, Copy)]
struct Framed {
    chunked: bool,
    /// The answer to HEAD, for one.
    absent: bool,
}

impl<C: AsyncBufRead + AsyncWrite + Unpin> FromHttp1<'_, C> {
    /// Runs the exchange. `Ok` says whether the client's connection may carry another request.
    pub(crate) async fn run(
        self,
        worker: &Worker,
        gate: &Rc<Gate>,
        parts: &Parts,
        log: &mut Transaction,
    ) -> Result<bool, FromHttp1Error> {
        let version = self.facts.version;
        let mut client = Client {
            io: self.io,
            input: self.input,
            decoder: BodyDecoder::request(self.framing),
            trailers: None,
            expects: version == Version::Http11 && expects_continue(parts),
            out: BytesMut::new(),
            unflushed: false,
        };
        let request = (parts, self.framing.is_bodyless());
        let by = (worker, self.settings, self.timer);
        let sent = http2_upstream::send(by, gate, request, &mut client, log);
        let mut arrived = Box::pin(sent).await?;
        let absent = arrived.forbids_body || arrived.body.is_end_stream();
        if absent && !arrived.forbids_body {
            // Without a length the client would wait for a body until the connection closes.
            arrived
                .head
                .headers
                .entry(CONTENT_LENGTH)
                .or_insert(0.into());
        }
        if let Some(edits) = &log.edits {
            edits.apply_to_map(Message::Response, &mut arrived.head.headers);
        }
        let head = &arrived.head;
        let length = head.headers.contains_key(CONTENT_LENGTH);
        let framed = Framed {
            chunked: !absent && !length && version == Version::Http11,
            absent,
        };
        let to_close = !absent && !length && version == Version::Http10;
        // An answer ahead of the request's end: the rest of the request is not waited for.
        let persistent = self.facts.persistent
            && arrived.upload.is_complete()
            && !to_close
            && !worker.is_draining();
        // A `100 Continue` may still be on its way out.
        let mut out = worker.buffers.take();
        out.extend_from_slice(&client.out);
        client.out = out;
        write_head(head, framed.chunked, persistent, version, &mut client.out);
        log.transferred(Some(head.status.as_u16()), 0, 0);
        let mut sent = 0;
        let result = client
            .answer(&mut arrived, framed, (self.settings, self.timer), &mut sent)
            .await;
        log.transferred(None, arrived.upload.bytes, sent);
        arrived.report((worker, self.settings), gate, result.as_ref().err());
        worker.buffers.give(client.out);
        result.map_err(FromHttp1Error::Begun)?;
        Ok(persistent)
    }
}

impl From<Failed> for FromHttp1Error {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::Answer(answer) => Self::Answer(answer),
            Failed::Exchange(Failure::ClientGone) => Self::Begun(Failure::ClientGone),
            Failed::Exchange(failure) => Self::Answer(failure.answer()),
        }
    }
}

impl<C: AsyncBufRead + AsyncWrite + Unpin> Client<'_, C> {
    /// Passes the answer's body on, and what is left of the request.
    async fn answer(
        &mut self,
        arrived: &mut Arrived,
        framed: Framed,
        by: (&RequestSettings, &Timer),
        sent: &mut u64,
    ) -> Result<(), Failure> {
        // Whether the answer has been read to its end, and how that was.
        let mut ended = framed.absent.then_some(Ok(()));
        let mut stall = Stall::default();
        poll_fn(|cx| {
            let mut moved = false;
            loop {
                let mut again = arrived.poll_upload(self, cx)?;
                while ended.is_none() && self.out.len() < MOST_BYTES {
                    let Poll::Ready(end) = self.poll_frame(arrived, framed, sent, cx) else {
                        break;
                    };
                    again = true;
                    ended = end;
                }
                let waiting = self.out.len();
                let flushed = self.poll_out(cx)?.is_ready();
                if flushed && let Some(end) = ended.take() {
                    return Poll::Ready(end);
                }
                again |= self.out.len() < waiting;
                if !again {
                    break;
                }
                moved = true;
            }
            if self.poll_gone(cx).is_ready() {
                return Poll::Ready(Err(Failure::ClientGone));
            }
            let sending = !self.out.is_empty() || self.unflushed;
            by.1.set_blocked(sending || arrived.is_upload_blocked());
            stall.poll((moved, sending), by, cx).map(Err)
        })
        .await
    }

    /// Takes one frame of the answer. Ready with the answer's end if it was that.
    fn poll_frame(
        &mut self,
        arrived: &mut Arrived,
        framed: Framed,
        sent: &mut u64,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<(), Failure>>> {
        match ready!(arrived.body.poll_data(cx)) {
            Some(Ok(data)) => {
                let _ = arrived.body.flow_control().release_capacity(data.len());
                if !data.is_empty() {
                    *sent += data.len() as u64;
                    if framed.chunked {
                        body::write_chunk(&data, &mut self.out);
                    } else {
                        self.out.extend_from_slice(&data);
                    }
                }
                Poll::Ready(None)
            }
            Some(Err(_)) => Poll::Ready(Some(Err(Failure::UpstreamGone))),
            None => {
                let Ok(trailers) = ready!(arrived.body.poll_trailers(cx)) else {
                    return Poll::Ready(Some(Err(Failure::UpstreamGone)));
                };
                if framed.chunked {
                    let fields = trailers
                        .iter()
                        .flat_map(fields)
                        .filter(|(name, _)| !crate::http1::is_forbidden_in_trailers(name));
                    body::write_last_chunk(fields, &mut self.out);
                }
                Poll::Ready(Some(Ok(())))
            }
        }
    }

    /// Sends what waits for the client. Ready once all of it has left.
    fn poll_out(&mut self, cx: &mut Context<'_>) -> Result<Poll<()>, Failure> {
        while !self.out.is_empty() {
            match Pin::new(&mut *self.io).poll_write(cx, &self.out) {
                Poll::Ready(Ok(written @ 1..)) => self.out.advance(written),
                Poll::Ready(_) => return Err(Failure::ClientGone),
                Poll::Pending => return Ok(Poll::Pending),
            }
            self.unflushed = true;
        }
        if self.unflushed {
            match Pin::new(&mut *self.io).poll_flush(cx) {
                Poll::Ready(Ok(())) => self.unflushed = false,
                Poll::Ready(Err(_)) => return Err(Failure::ClientGone),
                Poll::Pending => return Ok(Poll::Pending),
            }
        }
        Ok(Poll::Ready(()))
    }
}

impl<C: AsyncBufRead + AsyncWrite + Unpin> Source for Client<'_, C> {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>> {
        if std::mem::take(&mut self.expects) && self.input.is_empty() {
            self.out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        // Whether it has left does not matter: the client sends its body when it likes.
        let _ = self.poll_out(cx)?;
        loop {
            let Decoded { consumed, event } = self
                .decoder
                .decode(self.input)
                .map_err(Failure::ClientBody)?;
            match event {
                Event::Data(length) => {
                    self.input.advance(consumed - length);
                    let data = match length <= COPIED {
                        true => {
                            let copy = Bytes::copy_from_slice(&self.input[..length]);
                            self.input.advance(length);
                            copy
                        }
                        false => self.input.split_to(length).freeze(),
                    };
                    return Poll::Ready(Ok(Piece::Data(data, self.decoder.is_done())));
                }
                Event::Trailers => {
                    let mut map = HeaderMap::new();
                    for (name, value) in self.decoder.trailers() {
                        map.field(name, value);
                    }
                    self.trailers = Some(map);
                }
                Event::End => {
                    self.input.advance(consumed);
                    return Poll::Ready(Ok(Piece::End(self.trailers.take())));
                }
                Event::NeedMore => {
                    self.input.advance(consumed);
                    match ready!(Pin::new(&mut *self.io).poll_fill_buf(cx)) {
                        Ok([]) | Err(_) => return Poll::Ready(Err(Failure::ClientGone)),
                        Ok(data) => {
                            let length = data.len();
                            self.input.extend_from_slice(data);
                            Pin::new(&mut *self.io).consume(length);
                        }
                    }
                    continue;
                }
                Event::ChunkStart(_) | Event::ChunkEnd => {}
            }
            self.input.advance(consumed);
        }
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // What it sends early, the next request for one, stays where it is.
        match Pin::new(&mut *self.io).poll_fill_buf(cx) {
            Poll::Ready(Ok([]) | Err(_)) => Poll::Ready(()),
            Poll::Ready(Ok(_)) | Poll::Pending => Poll::Pending,
        }
    }

    fn patience(timeouts: &Timeouts) -> Duration {
        timeouts.body_idle
    }
}

fn write_head(
    head: &http::response::Parts,
    chunked: bool,
    persistent: bool,
    client: Version,
    out: &mut BytesMut,
) {
    out.extend_from_slice(b"HTTP/1.1 ");
    out.extend_from_slice(head.status.as_str().as_bytes());
    out.extend_from_slice(b" ");
    out.extend_from_slice(
        head.status
            .canonical_reason()
            .unwrap_or_default()
            .as_bytes(),
    );
    out.extend_from_slice(b"\r\n");
    rewrite::response_fields(fields(&head.headers), out);
    if chunked {
        out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
    }
    if !persistent {
        out.extend_from_slice(b"Connection: close\r\n");
    } else if client == Version::Http10 {
        out.extend_from_slice(b"Connection: keep-alive\r\n");
    }
    out.extend_from_slice(b"\r\n");
}
