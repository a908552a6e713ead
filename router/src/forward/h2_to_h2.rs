//! One stream of a client of HTTP/2 and its answer from an endpoint of HTTP/2.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use config::router::Timeouts;
use http::request::Parts;
use http::{HeaderMap, Response};

use super::failure::Failure;
use super::h2_request::fields;
use super::http2_upstream::{self, Arrived, Stall, expects_continue};
use super::log::Transaction;
use super::policy::RequestSettings;
use super::sending::{Piece, Source};
use super::stream::{Failed, Reply};
use crate::http1::head::Framing;
use crate::http1::{is_forbidden_in_trailers, rewrite};
use crate::timers::Timer;
use crate::upstream::{Gate, Upload};
use crate::worker::Worker;

/// The client's stream during the exchange.
struct Client<'a> {
    reply: &'a mut Reply,
    body: Upload,
    /// Bytes of the body that are still to come, if their number was announced.
    left: Option<u64>,
    /// It waits for `100 Continue`.
    expects: bool,
}

/// Forwards a stream to an endpoint that speaks HTTP/2 itself.
pub(crate) async fn forward(
    parts: &Parts,
    (body, framing): (Upload, Framing),
    reply: &mut Reply,
    worker: &Worker,
    settings: &RequestSettings,
    gate: &Rc<Gate>,
    log: &mut Transaction,
) -> Result<(), Failed> {
    let timer = worker.timers.stream_timer(log.account(worker));
    let bodyless = framing.is_bodyless() || body.is_end_stream();
    let mut client = Client {
        reply,
        body,
        left: match framing {
            Framing::Length(length) => Some(length),
            _ => None,
        },
        expects: expects_continue(parts),
    };
    let by = (worker, settings, &timer);
    let mut arrived = http2_upstream::send(by, gate, (parts, bodyless), &mut client, log).await?;
    let mut response = Response::new(());
    *response.status_mut() = arrived.head.status;
    rewrite::response_fields(fields(&arrived.head.headers), response.headers_mut());
    log.transferred(Some(arrived.head.status.as_u16()), 0, 0);
    let ends = arrived.forbids_body || arrived.body.is_end_stream();
    client
        .reply
        .begin(response, ends)
        .map_err(Failed::Exchange)?;
    let mut sent = 0;
    let result = match ends {
        true => Ok(()),
        false => {
            client
                .answer(&mut arrived, (settings, &timer), &mut sent)
                .await
        }
    };
    log.transferred(None, arrived.upload.bytes, sent);
    arrived.report((worker, settings), gate, result.as_ref().err());
    result.map_err(Failed::Exchange)
}

impl Client<'_> {
    /// Passes the answer's body on, and what is left of the request.
    async fn answer(
        &mut self,
        arrived: &mut Arrived,
        by: (&RequestSettings, &Timer),
        sent: &mut u64,
    ) -> Result<(), Failure> {
        let mut pending = Bytes::new();
        let mut stall = Stall::default();
        poll_fn(|cx| {
            let mut moved = false;
            loop {
                let uploaded = arrived.poll_upload(self, cx)?;
                let received = match self.poll_answer(arrived, &mut pending, sent, cx) {
                    Poll::Ready(Ok(false)) => true,
                    Poll::Ready(ended) => return Poll::Ready(ended.map(|_| ())),
                    Poll::Pending => false,
                };
                if !uploaded && !received {
                    break;
                }
                moved = true;
            }
            if self.poll_gone(cx).is_ready() {
                return Poll::Ready(Err(Failure::ClientGone));
            }
            let sending = !pending.is_empty();
            by.1.set_blocked(sending || arrived.is_upload_blocked());
            stall.poll((moved, sending), by, cx).map(Err)
        })
        .await
    }

    /// Passes on what waits, or takes the next frame. Ready with whether that was the end.
    fn poll_answer(
        &mut self,
        arrived: &mut Arrived,
        pending: &mut Bytes,
        sent: &mut u64,
        cx: &mut Context<'_>,
    ) -> Poll<Result<bool, Failure>> {
        let Some(out) = &mut self.reply.body else {
            return Poll::Ready(Err(Failure::ClientGone));
        };
        let gone = |_| Failure::ClientGone;
        if pending.is_empty() {
            match ready!(arrived.body.poll_data(cx)) {
                Some(Ok(data)) => *pending = data,
                Some(Err(_)) => return Poll::Ready(Err(Failure::UpstreamGone)),
                None => {
                    let trailers = ready!(arrived.body.poll_trailers(cx));
                    let end = match trailers.map_err(|_| Failure::UpstreamGone)? {
                        Some(trailers) => out.send_trailers(trailers),
                        None => out.send_data(Bytes::new(), true),
                    };
                    return Poll::Ready(end.map(|()| true).map_err(gone));
                }
            }
        }
        let mut ended = pending.is_empty() && arrived.body.is_end_stream();
        if !pending.is_empty() {
            out.reserve_capacity(pending.len());
            let room = match out.capacity() {
                0 => match ready!(out.poll_capacity(cx)) {
                    Some(Ok(room)) => room,
                    _ => return Poll::Ready(Err(Failure::ClientGone)),
                },
                room => room,
            };
            let data = pending.split_to(room.min(pending.len()));
            let length = data.len();
            ended = pending.is_empty() && arrived.body.is_end_stream();
            out.send_data(data, ended).map_err(gone)?;
            // Only now may the endpoint send as much again: memory stays flat.
            let _ = arrived.body.flow_control().release_capacity(length);
            *sent += length as u64;
        } else if ended {
            out.send_data(Bytes::new(), true).map_err(gone)?;
        }
        Poll::Ready(Ok(ended))
    }
}

impl Source for Client<'_> {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>> {
        if std::mem::take(&mut self.expects) {
            let mut go_on = Response::new(());
            *go_on.status_mut() = http::StatusCode::CONTINUE;
            // A client that has gone is noticed elsewhere.
            let _ = self.reply.respond.send_informational(go_on);
        }
        let polled = self.body.poll_data(cx);
        if polled.is_pending() && self.left == Some(0) && self.reply.body.is_some() {
            // Its end may have been taken off.
            return Poll::Ready(Ok(Piece::End(None)));
        }
        match ready!(polled) {
            Some(Ok(data)) => {
                // h2 lets no more come than was announced.
                self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
                Poll::Ready(Ok(Piece::Data(data, self.body.is_end_stream())))
            }
            Some(Err(_)) => Poll::Ready(Err(Failure::ClientGone)),
            None => Poll::Ready(match ready!(self.body.poll_trailers(cx)) {
                Ok(trailers) => Ok(Piece::End(trailers.map(allowed))),
                Err(_) => Err(Failure::ClientGone),
            }),
        }
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.reply.body {
            Some(body) => body.poll_reset(cx).map(|_| ()),
            None => self.reply.respond.poll_reset(cx).map(|_| ()),
        }
    }

    fn patience(timeouts: &Timeouts) -> Duration {
        // A call of gRPC may be as silent as a watch, in either direction.
        timeouts.response_idle
    }
}

/// Trailers without the fields that have no business there.
fn allowed(mut trailers: HeaderMap) -> HeaderMap {
    let forbidden: Vec<_> = trailers
        .keys()
        .filter(|name| is_forbidden_in_trailers(name.as_str().as_bytes()))
        .cloned()
        .collect();
    for name in forbidden {
        trailers.remove(name);
    }
    trailers
}
