//! `router registry route`.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::anyhow;
use clap::{Args, Subcommand, ValueEnum};
use config::net::parse_socket_address;
use config::route::HostMatch;
use daemon::output;
use daemon::table::table;
use registrar::load::certificates;
use registry_client::types::{
    Check, Protocol, Route, RouteSpec, Source, SourceTls, SourceTrust, Tls, Trust,
};
use registry_client::{Precondition, Tagged};
use serde::Serialize;
use serde_json::json;

use super::ConnectionArgs;
use super::policy::PolicyArgs;
use super::session::{Session, name, seconds};
use super::watch::{WatchArgs, watch};
use crate::cli::{OK, without_certificate};

#[derive(Debug, Subcommand)]
pub(super) enum RouteCommand {
    /// List routes
    List(ListArgs),
    /// Show a route and the source of each endpoint
    Get(GetArgs),
    /// Add a route, or replace one that was added earlier
    ///
    /// Endpoints that instances announce for the same host are merged with it.
    Add(Box<AddArgs>),
    /// Delete a route that was created with `add`
    ///
    /// Endpoints that instances announce for the host remain until they are withdrawn.
    Delete(DeleteArgs),
    /// Stream routes and their changes, one per line, until interrupted
    ///
    /// Prints all existing routes, then `synced`, then each change. After a connection failure it
    /// reconnects, to the next registry if necessary, and resumes. `reset` means that all earlier
    /// output must be discarded.
    Watch(WatchArgs),
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Show only this tenant's routes
    #[arg(long, value_name = "NAME", value_parser = name)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct GetArgs {
    /// Host name or wildcard, such as *.example.org or *-7.example.org
    host: HostMatch,
    /// Match only if this tenant owns the route
    #[arg(long, value_name = "NAME", value_parser = name)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    /// Host name or wildcard, such as *.example.org or *-7.example.org
    host: HostMatch,
    /// Endpoint to forward requests to; may be repeated
    #[arg(long = "endpoint", value_name = "ADDRESS:PORT", required = true, num_args = 1.., value_parser = parse_socket_address)]
    endpoints: Vec<SocketAddr>,
    /// Tenant that owns the route; required for operators
    #[arg(long, value_name = "NAME", value_parser = name)]
    tenant: Option<String>,
    /// HTTP version for connections to the endpoints
    #[arg(long, value_enum, default_value_t)]
    protocol: SpokenProtocol,
    /// Connect to the endpoints over TLS with this server name
    #[arg(long, value_name = "NAME")]
    tls_server_name: Option<String>,
    /// CA bundle (PEM) that verifies the endpoints' certificates [default: the routers' system CAs]
    #[arg(long, value_name = "FILE", requires = "tls_server_name")]
    tls_ca: Option<PathBuf>,
    /// Skip certificate verification. Insecure: an attacker on the path can read and modify all
    /// traffic
    #[arg(long, requires = "tls_server_name", conflicts_with = "tls_ca")]
    tls_insecure_accept_any_certificate: bool,
    /// Mutual TLS: routers present a certificate from the tenant's client CA
    #[arg(long, requires = "tls_server_name")]
    tls_client_certificate: bool,
    /// Relay connections unchanged: TLS by its server name (SNI), or any protocol if HOST is tcp:PORT
    #[arg(long, conflicts_with_all = ["protocol", "check_path"])]
    passthrough: bool,
    /// Send the client's address in a PROXY protocol version 2 header
    #[arg(long, requires = "passthrough")]
    proxy_protocol: bool,
    #[command(flatten)]
    policy: PolicyArgs,
    /// An endpoint's share of requests, 1 to 1000; repeatable [default: 1]
    #[arg(long = "weight", value_name = "ADDRESS:PORT=WEIGHT", value_parser = weight)]
    weights: Vec<(SocketAddr, u16)>,
    /// Expire the route after this time unless it is added again [default: never]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    ttl: Option<u32>,
    /// Allow other tenants to own more specific hosts under this wildcard
    #[arg(long)]
    shared: bool,
    /// Enable TCP health checks of the endpoints by the routers
    #[arg(long)]
    check: bool,
    /// Enable HTTP health checks by the routers: a GET of this path must return 200 to 399
    #[arg(long, value_name = "PATH")]
    check_path: Option<String>,
    /// Interval between the starts of two health checks
    #[arg(long, value_name = "DURATION", value_parser = seconds, default_value = "5s")]
    check_interval: u32,
    /// Timeout of a health check
    #[arg(long, value_name = "DURATION", value_parser = seconds, default_value = "2s")]
    check_timeout: u32,
    /// Consecutive failures after which an endpoint is unhealthy
    #[arg(long, value_name = "COUNT", default_value_t = 2)]
    check_failures: u32,
    /// Fail unless the route still has this version, as shown by `get` and `add`
    #[arg(long, value_name = "VERSION")]
    if_match: Option<String>,
    /// Fail if the route already exists
    #[arg(long, conflicts_with = "if_match")]
    new: bool,
}

#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    /// Host name or wildcard, such as *.example.org or *-7.example.org
    host: HostMatch,
    /// Delete only if this tenant owns the route; without this flag, an operator can delete any
    /// tenant's route
    #[arg(long, value_name = "NAME", value_parser = name)]
    tenant: Option<String>,
    /// Fail unless the route still has this version, as shown by `get` and `add`
    #[arg(long, value_name = "VERSION")]
    if_match: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum SpokenProtocol {
    #[default]
    Http1,
    Http2,
}

/// A route with its version.
#[derive(Serialize)]
struct Versioned<'a> {
    #[serde(flatten)]
    route: &'a Route,
    version: Option<&'a str>,
}

pub(super) fn run(command: &RouteCommand, connection: &ConnectionArgs) -> anyhow::Result<u8> {
    let session = Session::open(connection)?;
    match command {
        RouteCommand::List(args) => {
            let routes = session.ask(async |client| client.routes(args.tenant.as_deref()).await)?;
            session.print(&routes, || listed(&routes))?;
        }
        RouteCommand::Get(args) => {
            let host = args.host.to_string();
            let found =
                session.ask(async |client| client.route(&host, args.tenant.as_deref()).await)?;
            session.print(&versioned(&found), || shown(&found))?;
        }
        RouteCommand::Add(args) => add(args, &session)?,
        RouteCommand::Delete(args) => {
            let host = args.host.to_string();
            let precondition = precondition(args.if_match.as_ref(), false);
            session.ask(async |client| {
                client
                    .delete_route(&host, args.tenant.as_deref(), &precondition)
                    .await
            })?;
            session.print(&json!({"deleted": host}), || {
                format!("route {host} deleted\n")
            })?;
        }
        RouteCommand::Watch(args) => return watch(args, &session),
    }
    Ok(OK)
}

fn add(args: &AddArgs, session: &Session) -> anyhow::Result<()> {
    let (host, spec) = (args.host.to_string(), spec(args)?);
    let precondition = precondition(args.if_match.as_ref(), args.new);
    let tenant = args.tenant.as_deref();
    let put =
        session.ask(async |client| client.put_route(&host, tenant, &spec, &precondition).await)?;
    let covered = session.ask(async |client| Ok(client.has_certificate(&host).await));
    if !spec.passthrough && matches!(covered, Ok(Some(false))) {
        output::complain(&format!("warning: {}", without_certificate(&host)));
    }
    let done = if put.created { "added" } else { "replaced" };
    session.print(&versioned(&put), || {
        let version = version(&put).unwrap_or("unknown");
        format!("route {host} {done}, version {version}\n")
    })
}

/// The route that the arguments ask for.
pub(super) fn spec(args: &AddArgs) -> anyhow::Result<RouteSpec> {
    let tls = match &args.tls_server_name {
        None => None,
        Some(server_name) => {
            let trust = match &args.tls_ca {
                Some(file) => {
                    let pem = certificates(file).map_err(|errors| anyhow!("{errors}"))?;
                    Trust::CaPem(pem)
                }
                None if args.tls_insecure_accept_any_certificate => {
                    Trust::InsecureAcceptAnyCertificate
                }
                None => Trust::System,
            };
            Some(Tls {
                server_name: server_name.clone(),
                trust,
                client_certificate: args.tls_client_certificate,
            })
        }
    };
    let check = (args.check || args.check_path.is_some()).then(|| Check {
        path: args.check_path.clone(),
        interval: args.check_interval,
        timeout: args.check_timeout,
        failures: args.check_failures,
    });
    Ok(RouteSpec {
        endpoints: args.endpoints.clone(),
        protocol: match args.protocol {
            SpokenProtocol::Http1 => Protocol::Http1,
            SpokenProtocol::Http2 => Protocol::Http2,
        },
        tls,
        shared: args.shared,
        check,
        ttl: args.ttl,
        passthrough: args.passthrough,
        proxy_protocol: args.proxy_protocol,
        policy: args.policy.policy()?,
        weights: args.weights.iter().copied().collect(),
    })
}

fn weight(text: &str) -> Result<(SocketAddr, u16), &'static str> {
    let parts = text.split_once('=');
    let parsed = parts.and_then(|(address, weight)| address.parse().ok().zip(weight.parse().ok()));
    parsed.ok_or("write for example 10.0.0.1:8080=3")
}

pub(super) fn precondition(version: Option<&String>, new: bool) -> Precondition {
    match version {
        Some(version) if version == "*" => Precondition::Match(version.clone()),
        Some(version) => Precondition::Match(format!("\"{version}\"")),
        None if new => Precondition::Absent,
        None => Precondition::None,
    }
}

/// A tag without its quotes, which shells would take away.
fn version(found: &Tagged<Route>) -> Option<&str> {
    let tag = found.tag.as_deref()?;
    tag.strip_prefix('"')?.strip_suffix('"')
}

fn versioned(found: &Tagged<Route>) -> Versioned<'_> {
    Versioned {
        route: &found.value,
        version: version(found),
    }
}

pub(super) fn listed(routes: &[Route]) -> String {
    let head = ["HOST", "TENANT", "PROTOCOL", "ENDPOINTS", "SOURCES"];
    table(
        head,
        routes.iter().map(|route| {
            let sources = route.sources.iter().map(|source| source.source.as_str());
            [
                route.host.clone(),
                route.tenant.clone(),
                spoken(route),
                addresses(&route.endpoints),
                sources.collect::<Vec<_>>().join(","),
            ]
        }),
    )
}

fn shown(found: &Tagged<Route>) -> String {
    let route = &found.value;
    let mut text = format!("{}, tenant {}, {}", route.host, route.tenant, spoken(route));
    if route.shared {
        text.push_str(", shared");
    }
    if let Some(allow) = &route.policy.allow {
        let ranges: Vec<_> = allow.ranges().iter().map(ToString::to_string).collect();
        text.push_str(&format!(", allows [{}]", ranges.join(", ")));
    }
    if let Some(check) = &route.check {
        let what = check.path.as_deref().unwrap_or("TCP connect");
        let seconds = check.interval;
        text.push_str(&format!(", health check: {what} every {seconds} s"));
    }
    let version = version(found).unwrap_or("unknown");
    text.push_str(&format!(", version {version}\n"));
    for (name, value) in route.policy.entries().filter(|it| it.0 != "allow") {
        text.push_str(&format!("{name}: {value}\n"));
    }
    let head = ["SOURCE", "ENDPOINTS", "TLS", "TTL"];
    text.push_str(&table(head, route.sources.iter().map(source)));
    text
}

fn source(source: &Source) -> [String; 4] {
    let trust = |tls: &SourceTls| match tls.trust {
        SourceTrust::CaSha256(_) => "verified with its own CA bundle",
        SourceTrust::System => "verified with the system CAs",
        SourceTrust::InsecureAcceptAnyCertificate => "not verified",
    };
    let endpoints = source
        .endpoints
        .iter()
        .map(|it| match source.weights.get(it) {
            Some(weight) => format!("{it}={weight}"),
            None => it.to_string(),
        });
    [
        source.source.clone(),
        endpoints.collect::<Vec<_>>().join(","),
        match &source.tls {
            Some(tls) if tls.client_certificate => {
                format!("{}, {}, mutual", tls.server_name, trust(tls))
            }
            Some(tls) => format!("{}, {}", tls.server_name, trust(tls)),
            None => "no".to_owned(),
        },
        match source.ttl {
            Some(seconds) => format!("{seconds} s"),
            None => "none".to_owned(),
        },
    ]
}

/// `http1+tls`, as in `router routes`.
pub(super) fn spoken(route: &Route) -> String {
    let protocol = route.protocol.join(route.passthrough, route.proxy_protocol);
    let tls = route.sources.iter().any(|source| source.tls.is_some());
    let security = match (tls, route.proxy_protocol) {
        (true, _) => "+tls",
        (_, true) => "+proxy",
        _ => "",
    };
    format!("{}{security}", protocol.label())
}

pub(super) fn addresses(endpoints: &[SocketAddr]) -> String {
    let endpoints: Vec<_> = endpoints.iter().map(ToString::to_string).collect();
    endpoints.join(",")
}
