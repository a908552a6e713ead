//! The fields of a route file, and what must fit together in it.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::endpoint::ShortOrLong;
use super::{
    Endpoint, EndpointCheck, HostMatch, Route, RoutePolicy, Upstream, UpstreamProtocol,
    UpstreamTls, UpstreamTrust, needs_passthrough, not_with_passthrough, refuse_terminated_tls,
};
use crate::document::Position;
use crate::error::{InvalidValue, quoted};
use crate::limits::TrafficLimits;
use crate::net::HostName;
use crate::net::kinds::{LABEL_PATTERN, check_label, duration, host_name, label};
use crate::reader::kinds::{
    Boolean, FilePath, Placed, Text, choice, integer, list, mapping, named, placed, refuse_twice,
    text, values,
};
use crate::reader::{Fields, Mapping, declare_mapping};

const SECOND: Duration = Duration::from_secs(1);

declare_mapping! {
    /// One route file: everything one tenant announces.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct RouteFile {
        /// The tenant that owns the host names in this file. Lower-case letters, digits and hyphens.
        pub tenant: String = required(label()),
        /// Named groups of interchangeable endpoints. Routes refer to them by name.
        pub upstreams: Vec<Upstream> =
            required(named(LABEL_PATTERN, check_label, mapping::<ReadUpstream>())) => upstreams.collect(),
        /// Host rules and the upstream that each routes to.
        pub routes: Vec<Route> = required(list(mapping::<ReadRoute>())) => routes.collect(),
        /// Limits for all upstreams of the tenant together. They can lower the operator's limits, not raise them.
        pub limits: TrafficLimits = optional(mapping::<TrafficLimits>()) => limits?.unwrap_or_default(),
    }
    check(f) {
        if let (Some(upstreams), Some(routes)) = (&upstreams, &routes) {
            refuse_unknown_upstreams(f, upstreams, routes);
            reject_http_options(f, upstreams, routes);
        }
        if let Some(routes) = &routes {
            refuse_repeated_hosts(f, routes);
        }
        let upstreams = upstreams?.into_iter().map(|(name, read)| Upstream {
            name,
            protocol: read.protocol,
            tls: read.tls,
            endpoints: read.endpoints,
            check: read.check,
            limits: read.limits,
        });
        let routes = routes?.into_iter().map(|read| Route {
            position: read.host.position,
            host: read.host.value,
            upstream: read.upstream.value,
            shared: read.shared,
            policy: read.policy,
        });
    }
}

impl HostMatch {
    /// A field that holds a host rule.
    pub(crate) fn kind() -> Text<Self> {
        text("a host rule", Some(Self::PATTERN), Self::parse)
    }
}

/// An upstream before it has its name, which is the key it stands under.
struct ReadUpstream {
    protocol: UpstreamProtocol,
    tls: Option<UpstreamTls>,
    endpoints: Vec<Endpoint>,
    check: Option<EndpointCheck>,
    limits: TrafficLimits,
}

impl Mapping for ReadUpstream {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let protocol = UpstreamProtocol::fields(f);
        let endpoints = f.required(
            "endpoints",
            "Where requests go; at least one. Each is an IP address or DNS name with a port, or a \
             mapping of `address` and `weight`.",
            list(placed(ShortOrLong)).of_length(1..=usize::MAX),
        );
        let tls = f.optional(
            "tls",
            "TLS settings for connections to the endpoints. Default: plain HTTP.",
            mapping::<UpstreamTls>(),
        );
        let check = f.optional(
            "check",
            "Active health check, run by the routers. An unhealthy endpoint is skipped as long \
             as others are available.",
            mapping::<EndpointCheck>(),
        );
        let limits = f.optional(
            "limits",
            "Limits for this upstream. They can lower the operator's limits, not raise them.",
            mapping::<TrafficLimits>(),
        );
        if let Some(endpoints) = &endpoints {
            refuse_twice(f, endpoints, "this endpoint", |it| it.address.clone());
        }
        if protocol.is_some_and(UpstreamProtocol::is_passthrough) {
            refuse_terminated_tls(f, tls.as_ref().and_then(Option::as_ref));
            if let Some(Some(EndpointCheck { path: Some(_), .. })) = check {
                let reason = InvalidValue::new("`path` cannot be used with `passthrough`");
                f.refuse(
                    "check",
                    reason.help("remove it to check the TCP connection"),
                );
            }
        }
        Some(Self {
            protocol: protocol?,
            tls: tls?,
            endpoints: values(endpoints?),
            check: check?,
            limits: limits?.unwrap_or_default(),
        })
    }
}

impl Mapping for EndpointCheck {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let path = f.optional(
            "path",
            "The path to GET. Status 200 to 399 is healthy. Default: only check that a \
             connection succeeds.",
            text("a path", Some("^/[!-~]{0,1023}$"), check_path),
        );
        let seconds = |most| duration().within(SECOND, SECOND * most);
        let interval = f.defaulted(
            "interval",
            "Time from the start of one check to the start of the next, in whole seconds.",
            seconds(3600),
            json!("5s"),
        );
        let timeout = f.defaulted(
            "timeout",
            "Timeout for one check, in whole seconds.",
            seconds(10),
            json!("2s"),
        );
        let failures = f.defaulted(
            "failures",
            "Consecutive failures before an endpoint is marked unhealthy.",
            integer(1..=100),
            json!(2),
        );
        for (name, value) in [("interval", interval), ("timeout", timeout)] {
            if value.is_some_and(|it| it.subsec_nanos() != 0) {
                f.refuse(name, InvalidValue::new("must be whole seconds"));
            }
        }
        if let (Some(interval), Some(timeout)) = (interval, timeout)
            && timeout > interval
        {
            f.refuse("timeout", InvalidValue::new("must be at most `interval`"));
        }
        Some(Self {
            path: path?,
            interval: u32::try_from(interval?.as_secs()).ok()?,
            timeout: u32::try_from(timeout?.as_secs()).ok()?,
            failures: u32::try_from(failures?).ok()?,
        })
    }
}

/// As the registry takes them from registrars.
fn check_path(value: &str) -> Result<String, InvalidValue> {
    let visible = |byte: u8| byte.is_ascii_graphic() && byte != b'#';
    if value.starts_with('/') && value.len() <= 1024 && value.bytes().all(visible) {
        return Ok(value.to_owned());
    }
    Err(
        InvalidValue::new(format!("{} is not a path", quoted(value)))
            .help("begin with / and use visible ASCII, at most 1024 characters"),
    )
}

impl Mapping for UpstreamTls {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let server_name = f.required(
            "server_name",
            "The name to send as SNI and to verify the certificate against.",
            host_name(),
        );
        let ca: Option<Option<PathBuf>> = f.optional(
            "ca",
            "CA bundle (PEM) for verifying this upstream, or the upstream's own certificate. \
             Default: the system's CAs.",
            FilePath,
        );
        let verify = f.optional(
            "verify",
            "Disables certificate verification, which is insecure.",
            choice(&[("insecure-accept-any-certificate", ())]),
        );
        let client_certificate = f.defaulted(
            "client_certificate",
            "Mutual TLS: routers present a certificate from the tenant's client CA, which the route registry manages.",
            Boolean,
            json!(false),
        );
        if let (Some(Some(_)), Some(Some(()))) = (&ca, &verify) {
            let reason =
                InvalidValue::new("conflicts with `ca`: verification cannot be both on and off");
            f.refuse("verify", reason.help("remove one of the two"));
        }
        let trust = match (ca?, verify?) {
            (Some(ca), _) => UpstreamTrust::Ca(ca),
            (None, Some(())) => UpstreamTrust::InsecureAcceptAny,
            (None, None) => UpstreamTrust::System,
        };
        let server_name: HostName = server_name?;
        Some(Self {
            server_name: server_name.as_str().to_owned(),
            trust,
            client_certificate: client_certificate?,
        })
    }
}

/// A route with the place of its upstream's name, which can only be checked beside the others.
struct ReadRoute {
    host: Placed<HostMatch>,
    upstream: Placed<String>,
    shared: bool,
    policy: RoutePolicy,
}

impl Mapping for ReadRoute {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let host = f.required(
            "host",
            "A host name, or a wildcard: `*` followed by `-` or `.` and at least two labels. The \
             `*` matches one or more characters, but never a dot. `tcp:PORT` is a TCP port.",
            placed(HostMatch::kind()),
        );
        let upstream = f.required(
            "upstream",
            "Name of an upstream in this file.",
            placed(label()),
        );
        let shared = f.defaulted(
            "shared",
            "Whether other tenants may own more specific names under this wildcard.",
            Boolean,
            json!(false),
        );
        let policy = RoutePolicy::fields(f);
        if let (Some(host), Some(true)) = (&host, shared)
            && !matches!(host.value, HostMatch::Suffix(_))
        {
            let reason = InvalidValue::new("only a wildcard can be shared, not an exact name");
            f.refuse("shared", reason.help("remove the field, or use a wildcard"));
        }
        Some(Self {
            host: host?,
            upstream: upstream?,
            shared: shared?,
            policy: policy?,
        })
    }
}

fn refuse_unknown_upstreams(
    f: &mut Fields<'_>,
    upstreams: &[(String, ReadUpstream)],
    routes: &[ReadRoute],
) {
    let names: Vec<&str> = upstreams.iter().map(|(name, _)| name.as_str()).collect();
    let known: HashSet<&str> = names.iter().copied().collect();
    for route in routes {
        let wanted = route.upstream.value.as_str();
        if !known.contains(wanted) {
            let message = format!("unknown upstream {}", quoted(wanted));
            let reason = crate::reader::with_nearest(message, wanted, &names);
            f.refuse_item(&route.upstream, reason);
        }
    }
}

fn reject_http_options(
    f: &mut Fields<'_>,
    upstreams: &[(String, ReadUpstream)],
    routes: &[ReadRoute],
) {
    let relayed = upstreams.iter().filter(|it| it.1.protocol.is_passthrough());
    let relayed: HashSet<_> = relayed.map(|it| &it.0).collect();
    for route in routes {
        if !relayed.contains(&route.upstream.value) {
            if route.host.value.port().is_some() {
                f.refuse_item(&route.upstream, needs_passthrough());
            }
            continue;
        }
        for option in route.policy.http_only() {
            let mut reason = not_with_passthrough();
            reason.message = format!("`{option}` {}", reason.message);
            f.refuse_item(&route.upstream, reason);
        }
    }
}

fn refuse_repeated_hosts(f: &mut Fields<'_>, routes: &[ReadRoute]) {
    let mut seen: HashMap<&HostMatch, Position> = HashMap::new();
    for route in routes {
        let position = route.host.position;
        let first = *seen.entry(&route.host.value).or_insert(position);
        if first != position {
            let line = first.line;
            let message = format!("{} is listed twice; first in line {line}", route.host.value);
            f.refuse_item(&route.host, InvalidValue::new(message));
        }
    }
}
