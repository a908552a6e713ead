//! A connection to an HTTP/1 endpoint during one attempt.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};

use super::http1_body::{Delimiter, Reader, Writer};
use crate::forward::attempts::{Attempts, Reached};
use crate::forward::failure::{Failure, is_early_close};
use crate::forward::peer::{Closed, Endpoint, Head, Peer, Piece, Request};
use crate::forward::respond::Answer;
use crate::limits::buffers;
use crate::system::tcp_info::TcpInfo;
use crate::upstream::{Active, Lease, Reuse};
use crate::wire::http1::FieldSlots;
use crate::wire::http1::body::BodyDecoder;
use crate::wire::http1::head::Framing;
use crate::wire::http1::response::parse_response;

/// Milliseconds from a response's head to its end, beyond which the connection is not pooled. If NGINX has reloaded
/// meanwhile, its old worker would send the next request to pods that are gone.
const LONGEST_RESPONSE: u64 = 1_500;

pub(in crate::forward) struct Http1Endpoint<'a> {
    request: &'a Request<'a>,
    lease: Lease,
    reader: Reader<'a>,
    writer: Writer<'a>,
    reached: Reached,
    /// What the endpoint's host had acknowledged before a request that cannot be repeated.
    acknowledged: Option<u64>,
    /// When the final head arrived, on the worker's coarse clock.
    responded_at: u64,
    is_reusable: bool,
    /// The client has logged in on the connection.
    is_private: bool,
}

impl Http1Endpoint<'_> {
    /// False at the end of input.
    #[inline]
    fn poll_read(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<Result<bool, Failure>> {
        let stream = &mut self.lease.stream;
        stream.limit_read_ahead(room);
        Poll::Ready(match ready!(self.reader.poll_read(stream, room, cx)) {
            Ok(0) => {
                // A FIN acknowledges all that its sender has received, so the endpoint closed before the request arrived.
                // A reset proves nothing, and a failed write may have consumed one.
                let is_orderly = self.reached == Reached::Unknown && self.writer.is_flushed;
                if is_orderly
                    && self.acknowledged.is_some()
                    && self.acknowledged == acknowledged_bytes(&self.lease)
                {
                    self.reached = Reached::Nothing;
                }
                Ok(false)
            }
            Ok(bytes) => {
                let account = &self.request.gate.account;
                self.lease
                    .receive_buffer
                    .received(bytes, stream.tcp(), account);
                self.reached = Reached::Response;
                Ok(true)
            }
            Err(error) if !self.writer.is_complete() && is_early_close(&error) => Ok(false),
            Err(error) => Err(Failure::of_upstream(&error)),
        })
    }
}

impl Peer for Http1Endpoint<'_> {
    const IS_MULTIPLEXED: bool = false;

    fn poll_piece(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>> {
        loop {
            if let Some(piece) = self.reader.decode().map_err(Failure::UpstreamBody)? {
                return Poll::Ready(Ok(piece));
            }
            if !ready!(self.poll_read(room, cx))? {
                self.is_reusable = false;
                let end = self.reader.decoder.end_of_stream();
                return Poll::Ready(end.map(|()| Piece::END).map_err(Failure::UpstreamBody));
            }
        }
    }

    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Closed>> {
        self.writer.poll_room(&mut self.lease.stream, cx)
    }

    fn send(&mut self, piece: Piece) -> Result<(), Closed> {
        self.writer.send(piece);
        Ok(())
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        self.writer.poll_flush(&mut self.lease.stream, cx)
    }

    fn buffered_bytes(&mut self) -> usize {
        self.reader.inbox.capacity()
            + self.writer.buffered_bytes()
            + self.lease.stream.buffered_bytes()
    }

    fn idle_time(&self) -> Option<Duration> {
        buffers::idle_time(self.lease.stream.tcp())
    }
}

impl<'a> Endpoint<'a> for Http1Endpoint<'a> {
    type Head = [u8];

    async fn open(
        request: &'a Request<'a>,
        head: &[u8],
        attempts: &mut Attempts,
    ) -> Result<Self, Answer> {
        let (pools, buffers) = (&request.worker.pools, &request.worker.buffers);
        let reuse = if request.facts.is_repeatable {
            Reuse::Any
        } else {
            Reuse::Recent
        };
        let (lease, is_private) = 'lease: {
            if let Some(lease) =
                pools.take_private(&request.client.private, request.facts.address, request.gate)
            {
                break 'lease (lease, true);
            }
            let lease = attempts
                .lease(pools, request.gate, request.settings, reuse)
                .await?;
            (lease, request.facts.authenticates_connection)
        };
        let needs_proof = lease.reused && !request.facts.is_repeatable;
        let acknowledged = needs_proof.then(|| acknowledged_bytes(&lease)).flatten();
        let mut writer = Writer::new(buffers);
        writer.outbox().extend_from_slice(head);
        if request.facts.framing == Framing::Chunked {
            writer.begin_body(Delimiter::Chunked);
        }
        Ok(Self {
            request,
            lease,
            reader: Reader::new(buffers, BytesMut::new(), BodyDecoder::until_close()),
            writer,
            reached: Reached::Unknown,
            acknowledged,
            responded_at: 0,
            is_reusable: true,
            is_private,
        })
    }

    fn omits_continue(_: &[u8]) -> bool {
        false
    }

    fn poll_head(
        &mut self,
        room: usize,
        cx: &mut Context<'_>,
        deliver: impl FnOnce(Head<'_>) -> Result<(), Closed>,
    ) -> Poll<Result<u16, Failure>> {
        let (facts, limits) = (self.request.facts, self.request.settings.head_limits());
        let mut needs_more = self.reader.inbox.is_empty();
        loop {
            if needs_more && !ready!(self.poll_read(room, cx))? {
                return Poll::Ready(Err(Failure::UpstreamGone));
            }
            let mut slots = FieldSlots::new();
            let parsed = parse_response(&self.reader.inbox, &mut slots, &limits, facts.kind);
            let Some(head) = parsed.map_err(Failure::UpstreamHead)? else {
                needs_more = true;
                continue;
            };
            let (status, length) = (head.status, head.len);
            if status == 101 {
                if !facts.may_switch || head.upgrade.is_none() {
                    let failure = Failure::UpstreamProtocol("upstream-unexpected-switch");
                    return Poll::Ready(Err(failure));
                }
                self.writer.begin_body(Delimiter::Shutdown);
            } else if status >= 200 {
                self.is_reusable &= head.persistent;
                self.responded_at = self.request.timer.now();
                self.reader.decoder = BodyDecoder::response(head.framing);
            }
            deliver(Head::Http1(&head)).map_err(|Closed| Failure::ClientGone)?;
            self.reader.inbox.advance(length);
            return Poll::Ready(Ok(status));
        }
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

    fn is_lost(&self, timeout: Duration) -> bool {
        self.lease.stream.is_unacknowledged(timeout)
    }

    fn has_unsent_data(&self) -> bool {
        buffers::unsent_bytes(self.lease.stream.tcp()) > 0
    }

    fn shrink(&mut self) {
        buffers::shrink_window(self.lease.stream.tcp());
        self.is_reusable = false;
    }

    fn distrust_pool(&self) {
        self.lease.endpoint.distrust_idle();
    }

    #[inline]
    fn release(mut self) {
        let is_clean = self.writer.is_complete() && self.reader.inbox.is_empty();
        self.reader.release();
        if !(self.is_reusable && is_clean) {
            return;
        }
        let (request, pools) = (self.request, &self.request.worker.pools);
        if self.is_private {
            let (slot, owner) = (&request.client.private, request.facts.address);
            pools.put_private(slot, owner, self.lease, request.settings);
        } else if request.timer.now() - self.responded_at <= LONGEST_RESPONSE {
            pools.put(self.lease, request.settings);
        }
    }
}

fn acknowledged_bytes(lease: &Lease) -> Option<u64> {
    Some(TcpInfo::of(lease.stream.tcp())?.bytes_acked)
}
