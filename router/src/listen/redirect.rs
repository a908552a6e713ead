//! The plain-HTTP listener: every request is sent to https, none is forwarded, for whatever host
//! or path. Only the router's own active ACME challenges are answered here.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Poll;
use std::time::SystemTime;

use bytes::{Buf, BytesMut};
use config::router::RedirectStatus;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::proxied;
use crate::forward::{Answer, linger, request_line};
use crate::observe::access_log::{Record, RequestLine};
use crate::observe::metrics::ClientProtocol;
use crate::settings::ReloadableSettings;
use crate::timers::Timer;
use crate::wire::http1::FieldSlots;
use crate::wire::http1::head::parse_request;
use crate::wire::http1::refusal::Refusal;
use crate::wire::http1::scan::HeadScanner;
use crate::wire::http1::target;
use crate::worker::{ClientSocket, Worker};

/// Serves one connection: redirects one request after another.
pub(crate) async fn serve(mut tcp: ClientSocket, peer: SocketAddr, worker: Rc<Worker>) {
    let timer = tcp.timer();
    let Ok(named) = proxied::read(&mut tcp, peer, &worker, &timer).await else {
        return;
    };
    let peer = named.map_or(peer, |it| it.source);
    let mut redirect = Redirect {
        tcp,
        peer,
        timer,
        input: BytesMut::new(),
        output: BytesMut::new(),
        worker,
    };
    while redirect.batch().await {}
}

struct Redirect {
    tcp: ClientSocket,
    peer: SocketAddr,
    timer: Rc<Timer>,
    input: BytesMut,
    output: BytesMut,
    worker: Rc<Worker>,
}

impl Redirect {
    /// Reads until there is a request and answers all that are there. False: the end.
    async fn batch(&mut self) -> bool {
        let mut scanner = HeadScanner::default();
        let (timeouts, limits) = {
            let snapshot = self.worker.snapshot();
            (
                snapshot.settings.timeouts.clone(),
                snapshot.settings.head_limits(),
            )
        };
        self.timer.set(if self.input.is_empty() {
            timeouts.client_idle
        } else {
            timeouts.request_head
        });
        let mut goes_on = true;
        let mut seen = 0;
        while self.output.is_empty() {
            if self.input.len() > seen && scanner.ready(&self.input, &limits) {
                goes_on = self.answer();
                seen = self.input.len();
                continue;
            }
            if self.input.capacity() == 0 {
                // An idle connection holds no buffer.
                let readable = poll_fn(|cx| self.tcp.tcp().poll_read_ready(cx));
                tokio::select! {
                    ready = readable => if ready.is_err() { return false },
                    () = self.overdue() => return false,
                }
                self.input = self.worker.buffers.take();
                self.timer.set(timeouts.request_head);
            }
            self.input.reserve(1024);
            tokio::select! {
                biased;
                read = self.tcp.read_buf(&mut self.input) => match read {
                    Ok(0) | Err(_) => return false,
                    Ok(_) => self.timer.mark_busy(),
                },
                () = self.timer.expired() => return false,
            }
        }
        self.timer.set(timeouts.body_idle);
        let sent = tokio::select! {
            biased;
            sent = self.tcp.write_all(&self.output) => sent.is_ok(),
            () = self.timer.expired() => false,
        };
        self.output.clear();
        self.worker.buffers.give(std::mem::take(&mut self.output));
        if self.input.is_empty() {
            self.worker.buffers.give(std::mem::take(&mut self.input));
        }
        if sent && !goes_on {
            linger(&mut self.tcp, &self.timer, &self.worker).await;
        }
        if self.input.is_empty() {
            self.timer.mark_idle();
        }
        sent && goes_on
    }

    /// Between requests: waits for the deadline or for a drain.
    async fn overdue(&self) {
        poll_fn(|cx| {
            if self.worker.closes_idle() {
                return Poll::Ready(());
            }
            self.timer.poll_expired(cx)
        })
        .await;
    }

    fn log(&self, line: RequestLine<'_>, status: u16, reason: Option<&'static str>) {
        let mut record = Record::new(
            SystemTime::now(),
            self.peer,
            ClientProtocol::Http1,
            None,
            line,
        );
        (record.status, record.reason) = (status, reason);
        self.worker
            .log
            .borrow_mut()
            .push(record, self.worker.pools.anonymous());
    }

    /// Answers every whole request in the input. False: the last answer closes.
    fn answer(&mut self) -> bool {
        let snapshot = self.worker.snapshot();
        let settings = &snapshot.settings;
        let limits = settings.head_limits();
        if self.output.capacity() == 0 {
            self.output = self.worker.buffers.take();
        }
        let date = self.worker.date();
        loop {
            let mut slots = FieldSlots::new();
            let request = match parse_request(&self.input, &mut slots, &limits) {
                Ok(Some(request)) => request,
                Ok(None) => return true,
                Err(refusal) => {
                    drop(slots);
                    if refusal == Refusal::BadTarget && target::make_utf8(&mut self.input) {
                        continue;
                    }
                    if settings.access_log {
                        self.log(
                            RequestLine::default(),
                            refusal.status(),
                            Some(refusal.reason()),
                        );
                    }
                    self.worker.metrics.refusals.increment(refusal.reason());
                    let answer = Answer::new(refusal.status(), refusal.reason());
                    answer.write_http1(&Default::default(), &date, false, true, &mut self.output);
                    return false;
                }
            };
            // A body is not read: the connection ends instead.
            let close = !request.is_persistent_by_default()
                || !request.framing.is_bodyless()
                || self.worker.is_draining();
            let (host, path, output) = (request.host.name, request.path, &mut self.output);
            let status = match snapshot.challenges.for_request(request.method, path) {
                Some(body) => {
                    write_challenge(body, &date, close, output);
                    200
                }
                None => {
                    write(settings, host, path, &date, close, output);
                    self.worker.metrics.redirects.increment();
                    settings.redirect.code()
                }
            };
            if settings.access_log {
                self.log(request_line(&request), status, None);
            }
            let length = request.len;
            self.input.advance(length);
            if close {
                return false;
            }
        }
    }
}

/// Writes a redirect to the same host, path and query under https. `host` and `path` have passed
/// the parser: no byte in them can end a line.
fn write(
    settings: &ReloadableSettings,
    host: &str,
    path: &str,
    date: &str,
    close: bool,
    out: &mut BytesMut,
) {
    out.extend_from_slice(match settings.redirect {
        RedirectStatus::MovedPermanently => b"HTTP/1.1 301 Moved Permanently\r\nlocation: https://",
        RedirectStatus::PermanentRedirect => {
            b"HTTP/1.1 308 Permanent Redirect\r\nlocation: https://"
        }
    });
    out.extend_from_slice(host.as_bytes());
    if settings.https_port != 443 {
        out.extend_from_slice(b":");
        out.extend_from_slice(itoa::Buffer::new().format(settings.https_port).as_bytes());
    }
    // `OPTIONS *` has no path of its own.
    out.extend_from_slice(if path == "*" { b"/" } else { path.as_bytes() });
    out.extend_from_slice(b"\r\ndate: ");
    out.extend_from_slice(date.as_bytes());
    out.extend_from_slice(if close {
        b"\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
    } else {
        b"\r\ncontent-length: 0\r\n\r\n"
    });
}

/// Writes the response to an HTTP-01 challenge (RFC 8555, section 8.3).
fn write_challenge(body: &str, date: &str, close: bool, out: &mut BytesMut) {
    let (length, connection) = (body.len(), if close { "connection: close\r\n" } else { "" });
    let response = format!(
        "HTTP/1.1 200 OK\r\ndate: {date}\r\ncontent-type: application/octet-stream\r\n\
         content-length: {length}\r\n{connection}\r\n{body}"
    );
    out.extend_from_slice(response.as_bytes());
}
