//! What a mix consists of.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::hosts::line::Shape;

/// The endpoints of `far` are behind a line.
pub(super) const TENANTS: [&str; 2] = ["near", "far"];
/// The request header with the [`Exchange`] as JSON, which tells the endpoint what to do.
pub(super) const SCRIPT: &str = "x-script";

/// Visitors who share a line and arrive together.
pub(super) struct Mix {
    pub(super) theme: Theme,
    pub(super) link: Link,
    pub(super) visitors: Vec<Visitor>,
    pub(super) dialogues: Vec<Dialogue>,
    /// When the router's binary is upgraded, from the visitors' arrival.
    pub(super) upgrade_after: Option<Duration>,
}

impl Mix {
    pub(super) fn exchanges(&self) -> impl Iterator<Item = (&Visitor, &Exchange)> {
        self.visitors.iter().flat_map(|visitor| {
            let exchanges = visitor.batches.iter().flat_map(|it| &it.exchanges);
            exchanges.map(move |it| (visitor, it))
        })
    }
}

/// What a mix has besides its random visitors. Independent choices would almost never produce these.
#[derive(Clone, Copy, Debug)]
pub(super) enum Theme {
    /// More random visitors.
    Variety,
    /// Many browsers load a page of many images from one tenant.
    Gallery,
    /// Browsers request many tiles and cancel most, while their connection stalls.
    Map,
    /// Streams of many small messages to readers that fall behind.
    Chatter,
    /// A few large transfers.
    Bulk,
    /// Many short connections.
    Rush,
    /// One page takes longer to load than twice the idle timeout.
    Trickle,
}

/// The visitors' line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Lan,
    Fibre,
    Dsl,
    Mobile,
    Throttled,
}

impl Link {
    pub(super) const ALL: [Self; 5] = [
        Self::Lan,
        Self::Fibre,
        Self::Dsl,
        Self::Mobile,
        Self::Throttled,
    ];

    pub(super) fn shape(self) -> Option<Shape> {
        let shape = |kbit, millis| Shape::new(kbit, Duration::from_millis(millis));
        match self {
            Self::Lan => None,
            Self::Fibre => Some(shape(200_000, 20)),
            Self::Dsl => Some(shape(16_000, 30)),
            Self::Mobile => Some(shape(4_000, 80).lossy(0.01, 1)),
            Self::Throttled => Some(shape(300, 100)),
        }
    }
}

/// A client with one connection at a time.
#[derive(Clone)]
pub(super) struct Visitor {
    pub(super) tenant: &'static str,
    pub(super) route: Route,
    pub(super) protocol: Protocol,
    pub(super) batches: Vec<Batch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2 {
        stream_window: u32,
    },
    /// HTTP/2 towards HAProxy, whose Debian 12 build has no QUIC.
    Http3 {
        stream_window: u32,
    },
}

/// How the proxy reaches the endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Http1,
    Http1Tls,
    Http2,
    Http2Tls,
    Passthrough,
    /// Passthrough on the PostgreSQL listener, with the negotiation of psql.
    Postgres,
    /// A TCP port whose server speaks first, as an SSH server does.
    Port,
}

impl Route {
    pub(super) const ALL: [Self; 7] = [
        Self::Http1,
        Self::Http1Tls,
        Self::Http2,
        Self::Http2Tls,
        Self::Passthrough,
        Self::Postgres,
        Self::Port,
    ];

    pub(super) fn is_relayed(self) -> bool {
        matches!(self, Self::Passthrough | Self::Postgres | Self::Port)
    }

    /// The port of both the proxy and the endpoint, if it is not that of HTTPS. HAProxy tells tenants apart by it.
    pub(super) fn port(self, tenant: &str) -> Option<u16> {
        let offset = u16::from(tenant != TENANTS[0]);
        match self {
            Self::Postgres => Some(5432 + offset),
            Self::Port => Some(2200 + offset),
            _ => None,
        }
    }

    /// What the client, and then the endpoint, sends before TLS.
    pub(super) fn greetings(self) -> [&'static [u8]; 2] {
        match self {
            Self::Postgres => [&[0, 0, 0, 8, 4, 0xd2, 0x16, 0x2f], b"S"],
            Self::Port => [b"", b"SSH-2.0-mixes\r\n"],
            _ => [b"", b""],
        }
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn host(self, tenant: &str) -> String {
        format!("{tenant}-{}.example.org", self.name())
    }
}

/// A session of a real program, which is open before the visitors arrive and until they have left.
#[derive(Debug)]
pub(super) struct Dialogue {
    pub(super) id: u32,
    pub(super) program: Program,
    /// The pause before each message, and its length.
    pub(super) messages: Vec<(Duration, usize)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Program {
    /// Routed by name, on the PostgreSQL listener.
    Psql,
    /// Routed by port.
    Ssh,
}

/// Exchanges that start together over HTTP/2, and in turn over HTTP/1.1.
#[derive(Clone)]
pub(super) struct Batch {
    pub(super) pause_before: Duration,
    /// For this long from the start, the connection carries nothing in either direction.
    pub(super) stall: Duration,
    pub(super) exchanges: Vec<Exchange>,
}

/// A request and its response.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Exchange {
    /// The path. It also selects the bytes of the bodies.
    pub(super) id: u32,
    pub(super) kind: Kind,
    pub(super) up: Flow,
    pub(super) down: Flow,
    pub(super) cookie_bytes: usize,
    /// The endpoint's time to respond.
    pub(super) think_ms: u64,
    #[serde(skip)]
    pub(super) cancel_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Get,
    Head,
    NotModified,
    Post,
    /// The response never ends. The client leaves once it has every event, so none may be held back.
    Events,
    /// Both bodies move at once, and the response has trailers.
    Grpc,
    /// A real handshake, then unframed bytes in both directions: proxies do not parse the frames.
    WebSocket,
}

/// One direction of an exchange.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Flow {
    pub(super) bytes: usize,
    /// The size of each write.
    pub(super) piece_bytes: usize,
    pub(super) has_length: bool,
    pub(super) writer: Pace,
    pub(super) reader: Pace,
}

/// Pauses that are spread evenly over a body, from before its first byte.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Pace {
    pub(super) pauses: usize,
    pub(super) each_ms: u64,
}
