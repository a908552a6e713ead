//! One stream of an HTTP/2 client.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{Method, Response, StatusCode};

use crate::forward::abandoned::{Answered, Answering};
use crate::forward::coalesce::FRAME_PAYLOAD;
use crate::forward::edits::{Edits, Message};
use crate::forward::failure::Failure;
use crate::forward::h2_request::priority;
use crate::forward::peer::{ClientStream, Closed, Downstream, Head, Peer, Piece, Trailers};
use crate::forward::send_buffer::{Payload, SendBuffer, StreamQueue};
use crate::observe::metrics::ClientProtocol;
use crate::scheduler::Ticket;
use crate::upstream::Upload;
use crate::worker::Worker;

/// How long a client may take to end a request that has been answered before.
const LINGER: Duration = Duration::from_millis(100);

pub(in crate::forward) struct Http2Client<'a> {
    /// Absent if the request ended with its head.
    body: Option<Upload>,
    /// Bytes of the body that are still to come, if their number was announced.
    remaining: Option<u64>,
    respond: SendResponse<Payload>,
    /// Present once the final head has been sent.
    out: Option<SendStream<Payload>>,
    buffer: &'a Rc<SendBuffer>,
    ticket: Ticket,
    /// Present once the stream has had to wait for its data to leave.
    queue: Option<Rc<StreamQueue>>,
    /// Present if the request has announced the length of its body.
    abandonable: Option<&'a Answered>,
    answering: Option<Answering>,
    is_head_only: bool,
    /// h2 has been given the end of the response.
    has_ended: bool,
}

impl<'a> Http2Client<'a> {
    #[inline]
    pub(in crate::forward) fn new(
        parts: &Parts,
        body: Option<Upload>,
        respond: SendResponse<Payload>,
        buffer: &'a Rc<SendBuffer>,
        answered: &'a Answered,
    ) -> Self {
        let is_abandonable = body.is_some() && parts.headers.contains_key(CONTENT_LENGTH);
        Self {
            body,
            remaining: None,
            ticket: Ticket::new(u32::from(respond.stream_id()).into(), priority(parts)),
            respond,
            out: None,
            buffer,
            queue: None,
            abandonable: is_abandonable.then_some(answered),
            answering: None,
            is_head_only: parts.method == Method::HEAD,
            has_ended: false,
        }
    }

    pub(in crate::forward) fn has_responded(&self) -> bool {
        self.out.is_some()
    }

    /// Sends the final head.
    fn begin(&mut self, response: Response<()>, ends: bool) -> Result<(), Closed> {
        if let Some(answered) = self.abandonable {
            self.answering = Some(answered.begin(self.respond.stream_id().into()));
        }
        self.has_ended = ends;
        let sent = self.respond.send_response(response, ends);
        self.out = Some(sent.map_err(|_| Closed)?);
        Ok(())
    }

    /// The answer is whole and the request is not. Letting go of the stream tells the client to stop
    /// (RST_STREAM with NO_ERROR; RFC 9113, section 8.1). Clients that find that right behind the last
    /// bytes lose some of them, so they get a moment to end the stream themselves; what they send
    /// until then is thrown away by h2, and they get no credit for more.
    pub(in crate::forward) async fn linger(&mut self, worker: &Worker) {
        self.body = None;
        let timer = worker.timers.timer();
        timer.set(LINGER);
        tokio::select! {
            () = poll_fn(|cx| self.poll_gone(cx)) => {}
            () = timer.expired() => {}
        }
    }

    #[inline]
    fn poll_queue(&self, bytes: usize, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        match &self.queue {
            Some(queue) => queue.poll_at_most(bytes, cx),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl Peer for Http2Client<'_> {
    const IS_MULTIPLEXED: bool = true;

    fn poll_piece(&mut self, _: usize, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(Ok(Piece::END));
        };
        let polled = body.poll_data(cx);
        if polled.is_pending() && self.remaining == Some(0) && self.answering.is_some() {
            // `abandoned` may have taken its end off.
            return Poll::Ready(Ok(Piece::END));
        }
        if let Some(data) = ready!(polled) {
            let data = data.map_err(|_| Failure::ClientGone)?;
            self.remaining = self
                .remaining
                .map(|it| it.saturating_sub(data.len() as u64));
            return Poll::Ready(Ok(Piece::new(data, body.is_end_stream())));
        }
        let Some(trailers) = ready!(body.poll_trailers(cx)).map_err(|_| Failure::ClientGone)?
        else {
            return Poll::Ready(Ok(Piece::END));
        };
        Poll::Ready(Ok(Piece::Trailers(Trailers::of_request(&trailers))))
    }

    #[inline]
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Closed>> {
        let room = self.buffer.piece_bytes();
        // The turn comes first, so that a stream is in the queue again before its last piece has left.
        let turn = ready!(self.ticket.poll_turn(
            &self.buffer.scheduler,
            !self.buffer.is_contended(),
            cx
        ));
        self.poll_queue(room / 2, cx).map_ok(|()| room.min(turn))
    }

    fn send(&mut self, piece: Piece) -> Result<(), Closed> {
        if self.has_ended {
            return Ok(());
        }
        self.has_ended = piece.is_end();
        let out = self.out.as_mut().ok_or(Closed)?;
        let mut data = match piece {
            Piece::Data(data) | Piece::Last(data) => data,
            Piece::Trailers(trailers) => {
                return out.send_trailers(trailers.to_map()).map_err(|_| Closed);
            }
        };
        self.ticket.count(data.len());
        // The stream need not wait for an end that leaves with the connection's next flush.
        let leaves_now = self.has_ended && self.buffer.has_room() && {
            out.reserve_capacity(data.len());
            out.capacity() >= data.len()
        };
        let queue = if leaves_now {
            None
        } else {
            Some(&*self.queue.get_or_insert_default())
        };
        while data.len() > FRAME_PAYLOAD {
            let frame = self.buffer.payload(data.split_to(FRAME_PAYLOAD), queue);
            out.send_data(frame, false).map_err(|_| Closed)?;
        }
        let frame = self.buffer.payload(data, queue);
        out.send_data(frame, self.has_ended).map_err(|_| Closed)
    }

    #[inline]
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        self.poll_queue(0, cx)
    }

    fn buffered_bytes(&mut self) -> usize {
        self.body.as_mut().map_or(0, Upload::buffered_bytes)
            + self.queue.as_ref().map_or(0, |it| it.queued_bytes())
    }

    fn idle_time(&self) -> Option<Duration> {
        let queue = self.queue.as_ref()?;
        if self.ticket.is_waiting() && queue.queued_bytes() == 0 {
            return Some(self.buffer.idle_time());
        }
        Some(queue.idle_time(self.buffer))
    }
}

impl Downstream for Http2Client<'_> {
    fn send_head(&mut self, head: Head<'_>, edits: Option<&Edits>) -> Result<(), Closed> {
        let mut response = Response::new(());
        *response.status_mut() =
            StatusCode::from_u16(head.status()).expect("a parsed status has three digits");
        let headers = response.headers_mut();
        head.write_fields(headers);
        if head.status() < 200 {
            // A client that has gone is noticed elsewhere.
            let _ = self.respond.send_informational(response);
            return Ok(());
        }
        if let Some(edits) = edits {
            edits.apply_to_map(Message::Response, headers);
        }
        self.ticket.expect_length(head.announced_bytes());
        self.begin(response, head.ends_response())
    }

    fn send_continue(&mut self) {
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::CONTINUE;
        let _ = self.respond.send_informational(response);
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.out {
            Some(out) => out.poll_reset(cx).map(drop),
            None => self.respond.poll_reset(cx).map(drop),
        }
    }

    fn discard_body(&mut self, cx: &mut Context<'_>) {
        if let Some(body) = &mut self.body {
            while let Poll::Ready(Some(Ok(_))) = body.poll_data(cx) {}
        }
    }
}

impl ClientStream for Http2Client<'_> {
    const PROTOCOL: ClientProtocol = ClientProtocol::Http2;

    fn is_request_complete(&self) -> bool {
        self.body.as_ref().is_none_or(Upload::is_end_stream)
    }

    fn expect_length(&mut self, length: u64) {
        self.remaining = Some(length);
    }

    fn answer(&mut self, head: Response<()>, body: Bytes) {
        // A client that has gone needs no answer.
        if self.begin(head, self.is_head_only).is_ok()
            && !self.has_ended
            && let Some(out) = &mut self.out
        {
            let _ = out.send_data(self.buffer.payload(body, None), true);
        }
    }

    fn abort(&mut self, failure: &Failure, worker: &Worker) {
        worker.metrics.h2_streams_reset.increment();
        self.respond.send_reset(match *failure {
            // gRPC reports this as RESOURCE_EXHAUSTED.
            Failure::Reclaimed | Failure::BODY_TOO_LARGE => Reason::ENHANCE_YOUR_CALM,
            _ => Reason::INTERNAL_ERROR,
        });
    }
}
