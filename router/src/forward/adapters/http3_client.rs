//! One stream of an HTTP/3 client.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderMap, Method, Response};

use crate::forward::client::Client;
use crate::forward::edits::{self, Edits};
use crate::forward::failure::Failure;
use crate::forward::h2_request::{fields, priority};
use crate::forward::linger;
use crate::forward::peer::{ClientStream, Closed, Downstream, Head, Peer, Piece, Trailers};
use crate::forward::raw_paths::RawPath;
use crate::forward::upload_credit::{UploadCredit, Uploading};
use crate::limits::{Claim, Pressure, Shared};
use crate::observe::metrics::ClientProtocol;
use crate::quic::{Ended, Stream};
use crate::wire::http1::rewrite::{self, FieldSink as _};
use crate::wire::http3::error::{Code, Error};
use crate::wire::http3::frames::{self, DATA, HEADERS};
use crate::wire::http3::message::{Message, Part};
use crate::wire::http3::qpack::Section;
use crate::worker::{READ_BYTES, SILENCE, Worker};

/// A piece of a response. The streams of a connection take turns by pieces.
const PIECE_BYTES: usize = 32 << 10;
/// Output up to this size, such as a head, waits for what follows it, and shares its buffer.
const SMALL_BYTES: usize = 4 << 10;

pub(in crate::forward) struct Http3Client<'a> {
    stream: Stream,
    client: &'a Client,
    credit: &'a UploadCredit,
    uploading: Option<Uploading<'a>>,
    /// The length that the request has announced for its body.
    length: Option<u64>,
    message: Message,
    head_bytes: usize,
    /// Read and not parsed yet.
    input: Bytes,
    /// Charges an incomplete field section to the tenant.
    charge: Option<Claim>,
    has_input_ended: bool,
    /// What was read to learn whether there is a body.
    first_piece: Option<Piece>,
    is_request_complete: bool,
    is_head_only: bool,
    has_responded: bool,
    /// The end of the response is queued.
    has_ended: bool,
}

/// Why a stream has no request, or no complete one.
pub(in crate::forward) enum Unreadable {
    Cancelled,
    Rejected(Error),
}

impl<'a> Http3Client<'a> {
    pub(in crate::forward) fn new(
        stream: Stream,
        client: &'a Client,
        credit: &'a UploadCredit,
        head_bytes: usize,
    ) -> Self {
        Self {
            stream,
            client,
            credit,
            uploading: None,
            length: None,
            message: Message::default(),
            head_bytes,
            input: Bytes::new(),
            charge: None,
            has_input_ended: false,
            first_piece: None,
            is_request_complete: false,
            is_head_only: false,
            has_responded: false,
            has_ended: false,
        }
    }

    /// Reads the head, and as much as tells whether a body follows.
    pub(in crate::forward) async fn read_head(&mut self) -> Result<Parts, Unreadable> {
        let Some(Part::Head(head)) = poll_fn(|cx| self.poll_part(READ_BYTES, cx)).await? else {
            return Err(Unreadable::Rejected(Error::MALFORMED));
        };
        let mut parts = head.parts;
        if let Some(path) = head.raw_path {
            parts.extensions.insert(RawPath(path.into()));
        }
        self.stream.set_priority(priority(&parts));
        self.is_head_only = parts.method == Method::HEAD;
        let length = parts.headers.get(CONTENT_LENGTH);
        // The end of the stream may come in a later packet, and endpoints reject a GET with a chunked body.
        let waits = length.is_none() && (parts.method.is_safe() || parts.method == Method::DELETE);
        let first = poll_fn(|cx| match self.poll_body(READ_BYTES, cx) {
            Poll::Pending if !waits => Poll::Ready(Ok(None)),
            polled => polled.map_ok(Some),
        });
        self.first_piece = first.await?;
        self.is_request_complete =
            matches!(&self.first_piece, Some(Piece::Last(data)) if data.is_empty());
        Ok(parts)
    }

    pub(in crate::forward) fn has_responded(&self) -> bool {
        self.has_responded
    }

    /// Discards the rest of a request that has its whole response, within the limits of HTTP/1. Chromium never shows the
    /// response if it receives STOP_SENDING.
    pub(in crate::forward) async fn linger(&mut self, worker: &Worker) {
        if !self.has_ended || self.is_request_complete {
            return;
        }
        let timer = worker.timers.timer();
        let mut allowance = linger::Allowance::new(worker);
        while !self.is_request_complete && allowance.has_time(worker) {
            timer.set(SILENCE);
            let read = tokio::select! {
                biased;
                piece = poll_fn(|cx| self.poll_piece(READ_BYTES, cx)) => piece.ok(),
                () = timer.expired() => None,
            };
            if !read.is_some_and(|piece| allowance.take(piece.payload().len())) {
                return;
            }
        }
    }

    /// Ends the stream, or the connection if the error requires it.
    pub(in crate::forward) fn reject(&mut self, error: Error) {
        match error {
            Error::Connection(code) => self.stream.connection.close(code as u32),
            Error::Stream(code) => self.stream.close(code as u32),
            Error::TooLarge => self.stream.close(Code::ExcessiveLoad as u32),
        }
    }

    /// `None` at the end of the request.
    fn poll_part(
        &mut self,
        room: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Part>, Unreadable>> {
        loop {
            let part = self
                .message
                .next(&mut self.input, self.head_bytes)
                .map_err(Unreadable::Rejected)?;
            self.charge_buffer().map_err(Unreadable::Rejected)?;
            if part.is_some() {
                return Poll::Ready(Ok(part));
            }
            if self.has_input_ended {
                return Poll::Ready(
                    self.message
                        .end()
                        .map(|()| None)
                        .map_err(Unreadable::Rejected),
                );
            }
            (self.input, self.has_input_ended) =
                ready!(self.stream.poll_read(room, cx)).map_err(|Ended| Unreadable::Cancelled)?;
        }
    }

    fn charge_buffer(&mut self) -> Result<(), Error> {
        self.charge = None;
        let bytes = self.message.buffered_bytes();
        if bytes > 0 {
            let account = self.client.socket.account();
            if bytes > SMALL_BYTES && account.pressure() >= Pressure::Reclaim {
                return Err(Error::Stream(Code::ExcessiveLoad));
            }
            self.charge = Some(account.claim(Shared::Buffers, bytes));
        }
        Ok(())
    }

    fn poll_body(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<Result<Piece, Unreadable>> {
        Poll::Ready(Ok(match ready!(self.poll_part(room, cx))? {
            Some(Part::Data(data)) => {
                let is_last =
                    self.has_input_ended && self.input.is_empty() && self.message.end().is_ok();
                Piece::new(data, is_last)
            }
            Some(Part::Trailers(trailers)) => Piece::Trailers(Trailers::of_request(&trailers)),
            Some(Part::Head(_)) | None => Piece::END,
        }))
    }

    fn send_section(&mut self, section: &Section) {
        frames::write(HEADERS, section.as_bytes(), &mut self.stream.output);
    }
}

impl Peer for Http3Client<'_> {
    const IS_MULTIPLEXED: bool = true;

    fn poll_piece(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>> {
        if self.is_request_complete {
            return Poll::Ready(Ok(Piece::END));
        }
        let piece = match self.first_piece.take() {
            Some(piece) => piece,
            None => ready!(self.poll_body(room.max(1), cx)).map_err(|why| {
                if let Unreadable::Rejected(error) = why {
                    self.reject(error);
                }
                Failure::ClientGone
            })?,
        };
        if let Some(uploading) = &mut self.uploading {
            uploading.count_read(piece.payload().len(), &self.stream.connection);
        }
        if piece.is_end() {
            (self.is_request_complete, self.uploading) = (true, None);
        }
        Poll::Ready(Ok(piece))
    }

    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Closed>> {
        if self.stream.buffered_bytes() > SMALL_BYTES {
            ready!(self.poll_flush(cx))?;
        }
        let turn = self.stream.poll_turn(cx);
        if turn.is_pending() {
            // What is queued does not wait for the next turn.
            let _ = self.poll_flush(cx)?;
        }
        turn.map(|it| it.map(|most| most.min(PIECE_BYTES)).map_err(|Ended| Closed))
    }

    fn send(&mut self, piece: Piece) -> Result<(), Closed> {
        if self.has_ended {
            return Ok(());
        }
        self.has_ended = piece.is_end();
        if let Piece::Trailers(trailers) = &piece {
            let mut section = Section::new();
            rewrite::response_fields(trailers.fields(), &mut section);
            self.send_section(&section);
        } else if !piece.payload().is_empty() {
            self.stream.count_sent(piece.payload().len());
            frames::write(DATA, piece.payload(), &mut self.stream.output);
        }
        Ok(())
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        self.stream
            .poll_flush(self.has_ended, cx)
            .map_err(|Ended| Closed)
    }

    fn buffered_bytes(&mut self) -> usize {
        self.stream.buffered_bytes() + self.input.len()
    }

    /// While much is on its way, the stream waits for the line and not for its reader.
    fn idle_time(&self) -> Option<Duration> {
        let is_congested = self.stream.connection.unacknowledged_bytes() > SMALL_BYTES;
        self.client.socket.idle_time().filter(|_| is_congested)
    }
}

impl Downstream for Http3Client<'_> {
    fn send_head(&mut self, head: Head<'_>, edits: Option<&Edits>) -> Result<(), Closed> {
        let (mut section, is_final) = (Section::of_response(head.status()), head.status() >= 200);
        match edits.filter(|_| is_final) {
            None => head.write_fields(&mut section),
            Some(edits) => {
                let mut map = HeaderMap::new();
                head.write_fields(&mut map);
                edits.apply_to_map(edits::Message::Response, &mut map);
                fields(&map).for_each(|(name, value)| section.field(name, value));
            }
        }
        if is_final && !head.ends_response() {
            self.stream.output.reserve(SMALL_BYTES / 2);
            self.stream.expect_length(head.announced_bytes());
        }
        self.send_section(&section);
        (self.has_responded, self.has_ended) = (is_final, is_final && head.ends_response());
        Ok(())
    }

    fn send_continue(&mut self) {
        self.send_section(&Section::of_response(100));
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_stopped(cx)
    }

    fn discard_body(&mut self, cx: &mut Context<'_>) {
        while !self.is_request_complete
            && matches!(self.poll_piece(READ_BYTES, cx), Poll::Ready(Ok(_)))
        {}
    }
}

impl ClientStream for Http3Client<'_> {
    const PROTOCOL: ClientProtocol = ClientProtocol::Http3;

    fn is_request_complete(&self) -> bool {
        self.is_request_complete
    }

    fn expect_length(&mut self, length: u64) {
        self.length = Some(length);
    }

    fn admitted(&mut self) {
        if !self.has_input_ended {
            let account = self.client.socket.account();
            self.uploading = Some(
                self.credit
                    .begin(self.length, &self.stream.connection, account),
            );
        }
    }

    fn answer(&mut self, head: Response<()>, body: Bytes) {
        let mut section = Section::of_response(head.status().as_u16());
        fields(head.headers()).for_each(|(name, value)| section.field(name, value));
        self.send_section(&section);
        self.has_responded = true;
        let _ = self.send(if self.is_head_only {
            Piece::END
        } else {
            Piece::Last(body)
        });
    }

    fn abort(&mut self, failure: &Failure, _: &Worker) {
        self.reject(Error::Stream(match *failure {
            Failure::ClientGone => Code::RequestCancelled,
            Failure::Reclaimed | Failure::BODY_TOO_LARGE => Code::ExcessiveLoad,
            _ => Code::Internal,
        }));
    }
}

/// After a complete response, this asks the client to stop its upload (RFC 9114, section 4.1). Otherwise it resets the stream.
impl Drop for Http3Client<'_> {
    fn drop(&mut self) {
        let code = if self.has_ended && self.stream.buffered_bytes() == 0 {
            Code::NoError
        } else {
            Code::RequestCancelled
        };
        self.stream.close(code as u32);
    }
}
