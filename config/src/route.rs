//! Route files: which host names a tenant owns and where their requests go.
//!
//! A route is a rule (a host name, exact or by suffix) and an upstream (a group of endpoints that
//! are interchangeable). Route files stand beside `router.yaml`; step 3's registry delivers the
//! same values over HTTP.

mod address_list;
mod endpoint;
mod fields;
pub(crate) mod header_rules;
mod host_match;
mod owners;
mod policy;
mod protocol;

use std::path::{Path, PathBuf};

pub use address_list::AddressList;
pub use endpoint::{Endpoint, EndpointAddress};
pub use header_rules::HeaderRules;
pub use host_match::{PortRule, zone_covers};
pub use owners::{Claim, Conflict, conflicts, owners};
pub use policy::{RouteOptions, RoutePolicy};
pub use protocol::UpstreamProtocol;
pub(crate) use protocol::{needs_passthrough, not_with_passthrough, refuse_terminated_tls};

pub use self::fields::RouteFile;
use crate::document::Position;
use crate::error::ConfigErrors;
use crate::limits::TrafficLimits;
use crate::net::HostName;
use crate::reader;

impl RouteFile {
    /// Reads one route file. Pure: `file` only names the text in errors and gives the folder that
    /// relative paths are resolved against.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once. Names with two owners can only be seen
    /// with all files at hand: see [`owners`].
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }

    /// Upstreams that no route leads to. Not an error, since one is written before its route and
    /// outlives it while a move is under way, but worth a warning.
    pub fn unused_upstreams(&self) -> impl Iterator<Item = &Upstream> {
        let used: std::collections::HashSet<&str> = self
            .routes
            .iter()
            .map(|route| route.upstream.as_str())
            .collect();
        self.upstreams
            .iter()
            .filter(move |upstream| !used.contains(upstream.name.as_str()))
    }
}

/// A host rule and the upstream it leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Which hosts this rule takes.
    pub host: HostMatch,
    /// Name of an upstream in the same file.
    pub upstream: String,
    /// Whether other tenants may own narrower names beneath a suffix. Off by default: a narrower
    /// name of somebody else would take this tenant's traffic.
    pub shared: bool,
    /// The route's options.
    pub policy: RoutePolicy,
    /// Where the rule stands, for messages about two owners of one name.
    pub position: Position,
}

/// The rule part of a route, matched against the host of each request (never of a connection).
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum HostMatch {
    /// This name and nothing else.
    Exact(HostName),
    /// `*-apps-7.k8s.example.org` or `*.example.org`: the star stands for at least one character
    /// and never for a dot, as in a certificate (RFC 9525, section 6.3). Holds what follows the
    /// star, lower case, starting with `-` or `.`.
    Suffix(String),
    /// `tcp:2222`: every connection to this port of the routers. It matches no host name.
    Port(PortRule),
}

/// A group of endpoints that are interchangeable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// Name, local to the route file.
    pub name: String,
    /// What is spoken towards the endpoints.
    pub protocol: UpstreamProtocol,
    /// TLS towards the endpoints; `None` is plain text.
    pub tls: Option<UpstreamTls>,
    /// Where requests go: at least one.
    pub endpoints: Vec<Endpoint>,
    /// How routers check the endpoints. Without it an endpoint is passed over once it cannot be connected to.
    pub check: Option<EndpointCheck>,
    /// Limits for this upstream. They can only lower those that the operator set.
    pub limits: TrafficLimits,
}

/// How routers check the endpoints of an upstream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointCheck {
    /// Path of a GET that must be answered with 200 to 399; `None`: a connection is enough.
    pub path: Option<String>,
    /// Seconds from the start of one check to the start of the next. 5.
    pub interval: u32,
    /// Seconds that one check may take. 2.
    pub timeout: u32,
    /// Failures in a row until an endpoint is passed over. 2.
    pub failures: u32,
}

/// How the router authenticates an upstream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamTls {
    /// Name sent as SNI and checked against the certificate.
    pub server_name: String,
    /// What proves the endpoint's identity.
    pub trust: UpstreamTrust,
    /// Whether the router presents its client certificate for this tenant. Off.
    pub client_certificate: bool,
}

/// What proves an upstream endpoint's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpstreamTrust {
    /// PEM file of the certificate authorities that may sign for this upstream, or of its own certificate.
    Ca(PathBuf),
    /// The system's certificate authorities.
    System,
    /// Nothing does. Only reachable by writing `verify: insecure-accept-any-certificate`.
    InsecureAcceptAny,
}
