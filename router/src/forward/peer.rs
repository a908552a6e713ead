//! What the exchange needs from a client and from an endpoint, whichever protocol they speak.

use std::net::IpAddr;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use config::route::HostMatch;
use http::response::Parts;
use http::{HeaderMap, Method, Response};

use super::admission::Admission;
use super::attempts::{Attempts, Reached};
use super::client::Client;
use super::edits::Edits;
use super::failure::Failure;
use super::h2_request::fields;
use super::policy::RequestSettings;
use super::respond::Answer;
use crate::observe::metrics::ClientProtocol;
use crate::timers::Timer;
use crate::upstream::{Active, Gate, POD_HEADER, PodReport, authenticates_connection};
use crate::wire::http1::head::Framing;
use crate::wire::http1::is_forbidden_in_trailers;
use crate::wire::http1::response::{RequestKind, ResponseFraming, ResponseHead};
use crate::wire::http1::rewrite::{self, FieldSink};
use crate::worker::Worker;

/// An admitted request.
pub(super) struct Request<'a> {
    pub(super) worker: &'a Worker,
    pub(super) client: &'a Client,
    /// The rule of its route.
    pub(super) rule: &'a HostMatch,
    pub(super) gate: &'a Rc<Gate>,
    pub(super) settings: &'a RequestSettings,
    pub(super) timer: &'a Timer,
    pub(super) facts: Facts,
    /// Present if the request may become a tunnel.
    pub(super) admission: Option<&'a Admission>,
}

/// What a request's head says about how to forward it.
#[derive(Clone, Copy)]
pub(super) struct Facts {
    pub(super) framing: Framing,
    pub(super) kind: RequestKind,
    /// It has no body and is idempotent (RFC 9110, section 9.2.2).
    pub(super) is_repeatable: bool,
    /// An upgrade is forwarded, so 101 is a valid response.
    pub(super) may_switch: bool,
    /// A gRPC call, with HTTP/2 on both sides.
    pub(super) is_grpc: bool,
    pub(super) authenticates_connection: bool,
    /// The client's address, also behind a CDN.
    pub(super) address: IpAddr,
    /// The port in the request's URL.
    pub(super) port: Option<u16>,
}

/// One side of an exchange. It is the source of one body and the receiver of the other.
pub(super) trait Peer {
    /// Whether other requests share its connection.
    const IS_MULTIPLEXED: bool;

    /// The next piece of its body. Reads at most `room` bytes from the network.
    fn poll_piece(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>>;

    /// Ready when it can take another piece, with the size that suits it.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Closed>>;

    /// Queues a piece, after [`Self::poll_room`] was ready.
    fn send(&mut self, piece: Piece) -> Result<(), Closed>;

    /// Ready when everything queued has left.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>>;

    /// The memory that this request holds on this side, in both directions.
    fn buffered_bytes(&mut self) -> usize;

    /// How long ago it last accepted data, if it can tell. On a slow line that happens long before there is room again.
    fn idle_time(&self) -> Option<Duration>;
}

/// The client's side.
pub(super) trait Downstream: Peer {
    /// Queues an informational or the final response head. After 101, both bodies start again and last until the close.
    fn send_head(&mut self, head: Head<'_>, edits: Option<&Edits>) -> Result<(), Closed>;

    /// Queues the router's own `100 Continue`.
    fn send_continue(&mut self);

    /// Ready if the client has cancelled the request or disconnected.
    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Discards the request body. Some clients read nothing until they have sent all of it.
    fn discard_body(&mut self, cx: &mut Context<'_>);
}

/// A stream of HTTP/2 or HTTP/3.
pub(super) trait ClientStream: Downstream {
    const PROTOCOL: ClientProtocol;

    /// Whether nothing more of the request is to be read.
    fn is_request_complete(&self) -> bool;

    /// Notes the length that the request has announced.
    fn expect_length(&mut self, _: u64) {}

    /// Notes that the request has a route and is within its limits.
    fn admitted(&mut self) {}

    /// Queues one of the router's own responses.
    fn answer(&mut self, head: Response<()>, body: Bytes);

    /// Tells the client that its response is incomplete.
    fn abort(&mut self, failure: &Failure, worker: &Worker);
}

/// The endpoint's side of one attempt.
pub(super) trait Endpoint<'a>: Peer + Sized {
    /// The request head in its protocol.
    type Head: ?Sized;

    /// Takes a connection and queues the request head.
    async fn open(
        request: &'a Request<'a>,
        head: &Self::Head,
        attempts: &mut Attempts,
    ) -> Result<Self, Answer>;

    /// Whether the client waits for a `100 Continue` that this endpoint will not send.
    fn omits_continue(head: &Self::Head) -> bool;

    /// Passes the next response head to `deliver`, and returns its status.
    fn poll_head(
        &mut self,
        room: usize,
        cx: &mut Context<'_>,
        deliver: impl FnOnce(Head<'_>) -> Result<(), Closed>,
    ) -> Poll<Result<u16, Failure>>;

    fn active(&self) -> &Active;

    /// Whether the connection had carried a request before.
    fn is_reused(&self) -> bool;

    /// After a failure: how far the request got.
    fn reached(&self) -> Reached;

    /// Whether its host has acknowledged nothing for `timeout`.
    fn is_lost(&self, timeout: Duration) -> bool;

    /// Whether the kernel still has data of this exchange for it. A shared connection watches its host by itself.
    fn has_unsent_data(&self) -> bool {
        false
    }

    /// Lets it send less ahead, because memory is short.
    fn shrink(&mut self);

    /// Closes pooled connections that probably died together with this one.
    fn distrust_pool(&self);

    /// After a complete response: keeps the connection if it can carry another request.
    fn release(self);
}

/// A response head in the form in which it arrived, so that HTTP/1 fields can be copied in runs.
#[derive(Clone, Copy)]
pub(super) enum Head<'a> {
    Http1(&'a ResponseHead<'a, 'a>),
    /// Always final.
    Http2 {
        parts: &'a Parts,
        /// A body of unknown length counts as chunked.
        framing: ResponseFraming,
        /// Neither data nor trailers follow.
        has_ended: bool,
    },
}

/// A piece of a body.
pub(super) enum Piece {
    Data(Bytes),
    /// The last bytes, possibly none.
    Last(Bytes),
    /// The end of a body with trailers.
    Trailers(Trailers),
}

/// Trailer fields, spelled as they arrived.
#[derive(Clone)]
pub(super) struct Trailers(Vec<(Vec<u8>, Vec<u8>)>);

/// The receiver takes no more.
pub(super) struct Closed;

impl Facts {
    #[inline]
    pub(super) fn new<'a>(
        method: &Method,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        framing: Framing,
        address: IpAddr,
        port: Option<u16>,
    ) -> Self {
        Self {
            framing,
            kind: match *method {
                Method::HEAD => RequestKind::Head,
                _ => RequestKind::Other,
            },
            is_repeatable: method.is_idempotent() && framing.is_bodyless(),
            may_switch: false,
            is_grpc: false,
            authenticates_connection: authenticates_connection(fields),
            address,
            port,
        }
    }
}

impl Head<'_> {
    pub(super) fn status(self) -> u16 {
        match self {
            Self::Http1(head) => head.status,
            Self::Http2 { parts, .. } => parts.status.as_u16(),
        }
    }

    /// The ingress adds its report after any that the application has sent.
    #[inline]
    pub(super) fn pod_report(self) -> Option<PodReport> {
        PodReport::parse(match self {
            Self::Http1(head) => {
                let mut fields = head.fields.iter();
                fields
                    .rfind(|it| it.name.eq_ignore_ascii_case(POD_HEADER))?
                    .value
            }
            Self::Http2 { parts, .. } => {
                let mut values = parts.headers.get_all(POD_HEADER).into_iter();
                values.next_back()?.as_bytes()
            }
        })
    }

    /// Writes the fields that a client of HTTP/2 or HTTP/3 gets.
    #[inline]
    pub(super) fn write_fields(self, sink: &mut impl FieldSink) {
        match self {
            Self::Http1(head) => rewrite::response_fields(head.end_to_end_fields(), sink),
            Self::Http2 { parts, .. } => rewrite::response_fields(fields(&parts.headers), sink),
        }
    }

    /// Whether neither data nor trailers follow a final head.
    #[inline]
    pub(super) fn ends_response(self) -> bool {
        match self {
            Self::Http1(head) => matches!(
                head.framing,
                ResponseFraming::None | ResponseFraming::Length(0)
            ),
            Self::Http2 { has_ended, .. } => has_ended,
        }
    }

    /// The length that it announces for the body, or zero.
    #[inline]
    pub(super) fn announced_bytes(self) -> u64 {
        match self.framing() {
            ResponseFraming::Length(bytes) => bytes,
            _ => 0,
        }
    }

    pub(super) fn framing(self) -> ResponseFraming {
        match self {
            Self::Http1(head) => head.framing,
            Self::Http2 { framing, .. } => framing,
        }
    }
}

impl Piece {
    pub(super) const END: Self = Self::Last(Bytes::new());

    pub(super) fn new(data: Bytes, is_last: bool) -> Self {
        if is_last {
            Self::Last(data)
        } else {
            Self::Data(data)
        }
    }

    pub(super) fn payload(&self) -> &[u8] {
        match self {
            Self::Data(data) | Self::Last(data) => data,
            Self::Trailers(_) => &[],
        }
    }

    pub(super) fn is_end(&self) -> bool {
        !matches!(self, Self::Data(_))
    }
}

impl Trailers {
    pub(super) fn new<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        Self(Vec::from_iter(
            fields.map(|(name, value)| (name.to_vec(), value.to_vec())),
        ))
    }

    /// Those of an HTTP/2 or HTTP/3 request, without the fields that trailers must not have.
    pub(super) fn of_request(map: &HeaderMap) -> Self {
        Self::new(fields(map).filter(|(name, _)| !is_forbidden_in_trailers(name)))
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(name, value)| (&name[..], &value[..]))
    }

    pub(super) fn to_map(&self) -> HeaderMap {
        let mut map = HeaderMap::new();
        rewrite::response_fields(self.fields(), &mut map);
        map
    }
}
