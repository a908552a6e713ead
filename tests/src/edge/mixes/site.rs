//! The hosts and lines around one proxy, and the configuration of both proxies.

use std::fmt::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::endpoint::{Endpoint, PLAIN_PORT, TLS_PORT};
use super::model::{Link, Mix, Route, TENANTS};
use super::sessions::{SSH_PORT, Servers};
use super::{Failures, client};
use crate::ca::KeyKind;
use crate::edge::upgradable::Upgradable;
use crate::edge::{Edge, guarded};
use crate::guard::Guard;
use crate::hosts::line::{Line, Shape};
use crate::hosts::namespace::{Host, Network};
use crate::process::Process;
use crate::{folder, wait};

const FAR_ENDPOINT: Shape = Shape::new(1_000_000, Duration::from_millis(10));

pub(super) struct Site {
    edge: Edge,
    proxy: Host,
    /// In the order of [`TENANTS`].
    endpoints: [Endpoint; 2],
    backends: [Host; 2],
    /// In the order of [`Link::ALL`].
    visitors: Vec<Host>,
    _lines: Vec<Line>,
}

/// The router of a site, and what only it has.
pub(super) struct Gatehouse {
    pub(super) router: Upgradable,
    servers: Servers,
    _guard: Guard,
}

impl Site {
    pub(super) fn new() -> Result<Self> {
        let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?;
        let mut network = Network::new()?;
        let proxy = network.host("proxy")?;
        let mut edge = Edge::new("mixes")?;
        edge.move_to(&proxy);
        // The defaults on an edge host with two cores and 4 GiB.
        edge.workers = 2;
        edge.more = "limits: {buffer_memory: 512MiB}\n".to_owned();
        // On a busy machine, the test's own clients and endpoints would miss the short timeouts.
        edge.more += "timeouts: {connect: 60s, handshake: 60s, request_head: 60s}\n";
        let leaf = edge.ca.issue(&["*.example.org"], KeyKind::Ecdsa)?;
        leaf.write(&edge.folder().join("certs"), "all")?;
        folder::write(&edge.folder().join("ca.pem"), edge.ca.pem())?;

        let (near, far) = (network.host("near")?, network.host("far")?);
        let (mut lines, mut visitors) = (vec![Line::to(&far, FAR_ENDPOINT)?], Vec::new());
        for link in Link::ALL {
            let host = network.host("visitors")?;
            if let Some(shape) = link.shape() {
                lines.push(Line::to(&host, shape)?);
            }
            visitors.push(host);
        }
        Ok(Self {
            edge,
            proxy,
            endpoints: [
                Endpoint::start(&near, TENANTS[0], &leaf)?,
                Endpoint::start(&far, TENANTS[1], &leaf)?,
            ],
            backends: [near, far],
            visitors,
            _lines: lines,
        })
    }

    /// Plays the whole mix: visitors, dialogues and the upgrade.
    pub(super) fn run_router(&self, mix: &Mix, gatehouse: &mut Gatehouse) -> Result<Failures> {
        let Gatehouse {
            router, servers, ..
        } = gatehouse;
        let visit_and_upgrade = || {
            thread::scope(|scope| {
                let visitors = scope.spawn(|| self.visit(mix));
                if let Some(delay) = mix.upgrade_after {
                    thread::sleep(delay);
                    router.upgrade()?;
                }
                visitors.join().expect("no panic")
            })
        };
        let namespace = &self.visitors[mix.link as usize].namespace;
        let (mut failures, visited) =
            namespace.run(|| servers.converse(&mix.dialogues, visit_and_upgrade));
        failures.extend(visited?);
        Ok(failures)
    }

    /// Plays only the visitors.
    pub(super) fn visit(&self, mix: &Mix) -> Result<Failures> {
        self.visitors[mix.link as usize].namespace.run(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            Ok(runtime.block_on(client::run(
                mix,
                self.edge.https[0],
                &self.edge.ca,
                self.edge.http3,
            )))
        })
    }

    pub(super) fn start_router(&mut self) -> Result<Gatehouse> {
        self.edge.http3 = true;
        let ports = |route: Route| TENANTS.into_iter().filter_map(move |it| route.port(it));
        let postgres = Vec::from_iter(
            ports(Route::Postgres)
                .map(|it| SocketAddr::new(self.edge.https[0].ip(), it).to_string()),
        );
        writeln!(
            self.edge.more,
            "postgres: {{addresses: {postgres:?}}}\ntcp: {{ports: {:?}}}",
            Vec::from_iter(ports(Route::Port).chain([SSH_PORT]))
        )?;
        let directory = self.edge.folder().display();
        for (tenant, route, endpoint) in self.routes() {
            let (name, host) = (route.name(), route.host(tenant));
            let tls = format!("tls: {{server_name: {host}, ca: {directory}/ca.pem}}");
            let options = match route {
                Route::Http1 => "protocol: http1",
                Route::Http1Tls => &tls,
                Route::Http2 => "protocol: http2",
                Route::Http2Tls => &format!("protocol: http2, {tls}"),
                Route::Passthrough | Route::Postgres | Route::Port => "passthrough: true",
            };
            let rule = match route {
                Route::Port => &format!("tcp:{}", endpoint.port()),
                _ => &host,
            };
            let text = format!(
                "tenant: {tenant}\nupstreams: {{{name}: {{endpoints: ['{endpoint}'], {options}}}}}\n\
                 routes: [{{host: {rule}, upstream: {name}}}]\n"
            );
            self.edge.routes(&host, &text)?;
        }
        let mut public = vec![self.edge.https[0].port(), SSH_PORT];
        public.extend(ports(Route::Postgres).chain(ports(Route::Port)));
        Ok(Gatehouse {
            _guard: guarded::start_guard(&self.proxy.namespace, self.proxy.v4, &public)?,
            servers: Servers::start(&self.edge, &self.backends)?,
            router: Upgradable::start(&self.edge)?,
        })
    }

    /// HAProxy has its defaults, and the router's timeouts.
    pub(super) fn start_haproxy(&self) -> Result<Process> {
        let (address, directory) = (self.edge.https[0], self.edge.folder());
        let mut text = format!(
            "\
global
    ssl-load-extra-del-ext
defaults
    mode http
    timeout connect 60s
    timeout client 60s
    timeout server 1h
    timeout tunnel 1h
listen by-name
    mode tcp
    bind {address}
    tcp-request inspect-delay 60s
    tcp-request content accept if {{ req.ssl_hello_type 1 }}
    use_backend %[req.ssl_sni] if {{ req.ssl_sni -m sub passthrough }}
    server https abns@https
frontend https
    bind abns@https ssl crt certs/all.crt alpn h2,http/1.1
    use_backend %[req.hdr(host)]
"
        );
        for (tenant, route, endpoint) in self.routes() {
            let host = route.host(tenant);
            let options = match route {
                Route::Http1 => "",
                Route::Http1Tls => "ssl ca-file ca.pem",
                Route::Http2 => "proto h2 ws h1",
                Route::Http2Tls => "ssl ca-file ca.pem alpn h2 ws h1",
                Route::Passthrough => "\n    mode tcp",
                Route::Postgres | Route::Port => {
                    writeln!(
                        text,
                        "frontend {host}\n    mode tcp\n    bind {}:{}\n    default_backend {host}",
                        address.ip(),
                        endpoint.port()
                    )?;
                    "\n    mode tcp"
                }
            };
            writeln!(
                text,
                "backend {host}\n    server endpoint {endpoint} {options}"
            )?;
        }
        folder::write(&directory.join("haproxy.cfg"), text)?;
        let mut command = Command::new("haproxy");
        command
            .args(["-db", "-f", "haproxy.cfg"])
            .current_dir(directory);
        let namespace = &self.proxy.namespace;
        let process = Process::start("haproxy", command, Some(namespace), directory)?;
        let listens = || namespace.run(|| TcpStream::connect(address).is_ok());
        wait::until_true("HAProxy to listen", listens).with_context(|| process.log())?;
        Ok(process)
    }

    fn routes(&self) -> impl Iterator<Item = (&'static str, Route, SocketAddr)> {
        let tenants = TENANTS.into_iter().zip(&self.endpoints);
        tenants.flat_map(|(tenant, endpoint)| {
            Route::ALL.map(|route| {
                let port = match route {
                    Route::Http1 | Route::Http2 => PLAIN_PORT,
                    _ => route.port(tenant).unwrap_or(TLS_PORT),
                };
                (tenant, route, SocketAddr::new(endpoint.address, port))
            })
        })
    }
}
