//! An HTTP/1 client's connection during one exchange.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use http::response::Parts;
use tokio::io::{AsyncBufRead, AsyncWrite};

use super::http1_body::{Delimiter, Reader, Writer};
use crate::forward::edits::{Edits, Message};
use crate::forward::failure::Failure;
use crate::forward::h2_request::fields;
use crate::forward::peer::{Closed, Downstream, Head, Peer, Piece, Request};
use crate::wire::http1::body::BodyDecoder;
use crate::wire::http1::head::Version;
use crate::wire::http1::response::ResponseFraming;
use crate::wire::http1::rewrite::{self, ClientPersistence};

pub(in crate::forward) struct Http1Client<'a, C> {
    request: &'a Request<'a>,
    io: &'a mut C,
    reader: Reader<'a>,
    writer: Writer<'a>,
    version: Version,
    is_persistent: bool,
}

impl<'a, C> Http1Client<'a, C> {
    /// `input` is what has arrived behind the request head.
    #[inline]
    pub(in crate::forward) fn new(
        request: &'a Request<'a>,
        io: &'a mut C,
        input: BytesMut,
        version: Version,
        is_persistent: bool,
    ) -> Self {
        let buffers = &request.worker.buffers;
        let decoder =
            BodyDecoder::request(request.facts.framing).limited(request.settings.body_limit());
        let mut reader = Reader::new(buffers, input, decoder);
        if reader.inbox.is_empty() {
            reader.release();
        }
        Self {
            request,
            io,
            reader,
            writer: Writer::new(buffers),
            version,
            is_persistent,
        }
    }

    /// After a complete response: whether the connection may carry another request.
    pub(in crate::forward) fn is_persistent(&self) -> bool {
        self.is_persistent
    }

    /// What has arrived behind the request.
    pub(in crate::forward) fn take_input(&mut self) -> BytesMut {
        std::mem::take(&mut self.reader.inbox)
    }
}

impl<C: AsyncBufRead + AsyncWrite + Unpin> Peer for Http1Client<'_, C> {
    const IS_MULTIPLEXED: bool = false;

    fn poll_piece(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>> {
        loop {
            if let Some(piece) = self.reader.decode().map_err(Failure::ClientBody)? {
                return Poll::Ready(Ok(piece));
            }
            match ready!(self.reader.poll_read(self.io, room, cx)) {
                Ok(1..) => {}
                Ok(0) if self.reader.decoder.end_of_stream().is_ok() => {
                    return Poll::Ready(Ok(Piece::END));
                }
                _ => return Poll::Ready(Err(Failure::ClientGone)),
            }
        }
    }

    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Closed>> {
        self.writer.poll_room(self.io, cx)
    }

    fn send(&mut self, piece: Piece) -> Result<(), Closed> {
        self.writer.send(piece);
        Ok(())
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        self.writer.poll_flush(self.io, cx)
    }

    fn buffered_bytes(&mut self) -> usize {
        self.reader.inbox.capacity() + self.writer.buffered_bytes()
    }

    fn idle_time(&self) -> Option<Duration> {
        self.request.client.socket.idle_time()
    }
}

impl<C: AsyncBufRead + AsyncWrite + Unpin> Downstream for Http1Client<'_, C> {
    fn send_head(&mut self, head: Head<'_>, edits: Option<&Edits>) -> Result<(), Closed> {
        let framing = rewrite::client_framing(head.framing(), self.version);
        let message = match head.status() {
            // RFC 9110, section 15.2.
            ..200 if self.version == Version::Http10 => return Ok(()),
            101 => {
                self.is_persistent = false;
                self.reader.decoder = BodyDecoder::until_close();
                self.writer.begin_body(Delimiter::Shutdown);
                Some(Message::Switch)
            }
            ..200 => None,
            _ => {
                // After an early response, the rest of the request is not waited for.
                self.is_persistent &= self.reader.decoder.is_done()
                    && framing != ResponseFraming::UntilClose
                    && !self.request.worker.is_draining();
                if framing == ResponseFraming::Chunked {
                    self.writer.begin_body(Delimiter::Chunked);
                }
                Some(Message::Response)
            }
        };
        let persistence = if self.is_persistent {
            ClientPersistence::KeepAlive
        } else {
            ClientPersistence::Close
        };
        let (version, out) = (self.version, self.writer.outbox());
        let start = out.len();
        match head {
            Head::Http1(head) => rewrite::response_head(head, version, framing, persistence, out),
            Head::Http2 { parts, .. } => write_head(parts, version, framing, persistence, out),
        }
        if let (Some(edits), Some(message)) = (edits, message) {
            edits.apply_to_head(message, out, start);
        }
        Ok(())
    }

    fn send_continue(&mut self) {
        if self.version == Version::Http11 && self.reader.inbox.is_empty() {
            let out = self.writer.outbox();
            out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // What it sends early, such as the next request, stays where it is.
        match ready!(Pin::new(&mut *self.io).poll_fill_buf(cx)) {
            Ok([]) | Err(_) => Poll::Ready(()),
            Ok(_) => Poll::Pending,
        }
    }

    fn discard_body(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Ok(data @ [_, ..])) = Pin::new(&mut *self.io).poll_fill_buf(cx) {
            let length = data.len();
            Pin::new(&mut *self.io).consume(length);
        }
    }
}

fn write_head(
    head: &Parts,
    client: Version,
    framing: ResponseFraming,
    persistence: ClientPersistence,
    out: &mut BytesMut,
) {
    let reason = head.status.canonical_reason().unwrap_or_default();
    for part in ["HTTP/1.1 ", head.status.as_str(), " ", reason, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    rewrite::response_fields(fields(&head.headers), out);
    if framing == ResponseFraming::Chunked {
        out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
    } else if framing == ResponseFraming::Length(0)
        && !head.headers.contains_key(http::header::CONTENT_LENGTH)
    {
        // Otherwise the client would wait for a body until the connection closes.
        out.extend_from_slice(b"content-length: 0\r\n");
    }
    if persistence == ClientPersistence::Close {
        out.extend_from_slice(b"Connection: close\r\n");
    } else if client == Version::Http10 {
        out.extend_from_slice(b"Connection: keep-alive\r\n");
    }
    out.extend_from_slice(b"\r\n");
}
