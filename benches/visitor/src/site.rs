//! The hosts: a visitor, one edge host for each server, and the application behind all of them.

use std::fmt;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::bench::peers::Peers;
use harness::ca::{Ca, KeyKind};
use harness::edge::router::Router;
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::folder;
use harness::hosts::congestion::force_cubic;
use harness::hosts::line::{Line, Shape};
use harness::hosts::namespace::{Host, Namespace, Network};
use harness::process::Process;
use harness::tool::Tool;
use harness::wait;
use serde::Serialize;

use crate::browser::{Browser, Protocol};
use crate::resource::Resource;

/// The hosts with their running servers.
pub(crate) struct Site {
    router: Router,
    processes: [Process; 4],
    peers: Peers,
    edge: Edge,
    visitor: Host,
    /// In the order of [`Server::ALL`].
    edge_hosts: [Host; 4],
    _application_host: Host,
    _network: Network,
}

/// A reverse proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Server {
    Router,
    Nginx,
    Caddy,
    Haproxy,
}

/// A reverse proxy, and the protocol by which the visitor reaches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
pub(crate) struct Contender {
    pub(crate) server: Server,
    pub(crate) protocol: Protocol,
}

impl Site {
    /// Starts all servers, and checks that each serves the application with the congestion control that the page states.
    pub(crate) fn start(peers: &Peers) -> Result<Self> {
        let mut network = Network::new()?;
        let visitor = network.host("visitor")?;
        let application_host = network.host("application")?;
        let router_host = network.host("router")?;
        let nginx_host = network.host("nginx")?;
        let caddy_host = network.host("caddy")?;
        let haproxy_host = network.host("haproxy")?;
        for host in [&router_host, &nginx_host, &caddy_host, &haproxy_host] {
            // Every connection is that of a new visitor. With Reno as the default, only the router's own choice gives it BBR.
            let settings = ["tcp_no_metrics_save=1", "tcp_congestion_control=reno"];
            let sysctl = Tool::new("sysctl").args(settings.map(|it| format!("net.ipv4.{it}")));
            sysctl.namespace(Some(&host.namespace)).succeed()?;
        }
        for host in [
            &visitor,
            &application_host,
            &nginx_host,
            &caddy_host,
            &haproxy_host,
        ] {
            force_cubic(&host.namespace)?;
        }

        let application = SocketAddr::new(application_host.v4, 8080);
        let mut edge = Edge::new("visitor")?;
        edge.move_to(&router_host);
        edge.http3 = true;
        edge.certificate("site", &[HOST], KeyKind::Ecdsa)?;
        let upstream = Upstream::plain("application", &[application]);
        let routes = route_file("acme", &[upstream], &[(HOST, "application")]);
        edge.routes("acme", &routes)?;
        let site = Self {
            router: edge.start()?,
            processes: [
                start_application(peers, &application_host, edge.folder(), application)?,
                start_nginx(peers, &nginx_host, edge.folder(), application)?,
                start_caddy(peers, &caddy_host, edge.folder(), application)?,
                start_haproxy(peers, &haproxy_host, edge.folder(), application)?,
            ],
            peers: peers.clone(),
            edge,
            visitor,
            edge_hosts: [router_host, nginx_host, caddy_host, haproxy_host],
            _application_host: application_host,
            _network: network,
        };
        for server in Server::ALL {
            site.check(server).with_context(|| site.logs())?;
        }
        Ok(site)
    }

    /// Puts the visitor behind a new line, whose queue is empty.
    pub(crate) fn connect_visitor(&self, shape: Shape) -> Result<Line> {
        Line::to(&self.visitor, shape)
    }

    pub(crate) fn visitor(&self) -> &Namespace {
        &self.visitor.namespace
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// The application's own copy.
    pub(crate) fn file(&self, resource: Resource) -> PathBuf {
        self.edge
            .folder()
            .join("application")
            .join(resource.file_name())
    }

    pub(crate) fn ca(&self) -> &Ca {
        &self.edge.ca
    }

    pub(crate) fn address(&self, server: Server) -> SocketAddr {
        SocketAddr::new(self.host(server).v4, 443)
    }

    fn host(&self, server: Server) -> &Host {
        &self.edge_hosts[server as usize]
    }

    fn check(&self, server: Server) -> Result<()> {
        let open = || Browser::open(self, server.over(Protocol::Http2)).ok();
        let mut browser = wait::until(&format!("{server} to listen"), wait::PATIENCE, open)?;
        browser.fetch(Resource::Page)?;
        let expected = match server {
            Server::Router => "bbr",
            Server::Nginx | Server::Caddy | Server::Haproxy => "cubic",
        };
        let ss = Tool::new("ss").args(["-Htni", "state", "established", "sport", "443"]);
        let sockets = ss.namespace(Some(&self.host(server).namespace)).succeed()?;
        ensure!(
            sockets.split_whitespace().any(|it| it == expected),
            "{server} does not send with {expected}; run `modprobe tcp_{expected}`. Its sockets are:\n{sockets}"
        );
        Ok(())
    }

    fn logs(&self) -> String {
        let others = String::from_iter(self.processes.iter().map(Process::log));
        format!("the servers logged:\n{}{others}", self.router.log())
    }
}

impl Server {
    const ALL: [Self; 4] = [Self::Router, Self::Nginx, Self::Caddy, Self::Haproxy];

    pub(crate) const fn over(self, protocol: Protocol) -> Contender {
        Contender {
            server: self,
            protocol,
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Router => "Gatehouse",
            Self::Nginx => "NGINX",
            Self::Caddy => "Caddy",
            Self::Haproxy => "HAProxy",
        })
    }
}

impl fmt::Display for Contender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocol {
            Protocol::Http2 => "HTTP/2",
            Protocol::Http3 => "HTTP/3",
        };
        write!(f, "{}, {protocol}", self.server)
    }
}

fn home_of(host: &Host, directory: &Path) -> Result<PathBuf> {
    let home = directory.join(&host.name);
    fs::create_dir(&home)?;
    Ok(home)
}

fn start_application(
    peers: &Peers,
    host: &Host,
    directory: &Path,
    address: SocketAddr,
) -> Result<Process> {
    let home = home_of(host, directory)?;
    for resource in Resource::ALL {
        let file = File::create(home.join(resource.file_name()))?;
        file.set_len(resource.bytes().try_into()?)?;
    }
    let link = format!(
        "<link rel=icon href=data:,><a href='/{}'>Download</a>",
        Resource::Bulk.file_name()
    );
    folder::write(&home.join("index.html"), link)?;
    let http = format!(
        "access_log off; sendfile on; tcp_nopush on; default_type application/octet-stream; client_max_body_size 0;
         server {{ listen {address}; root .; location = /upload {{ dav_methods PUT; }} }}"
    );
    peers.start_nginx(&host.namespace, &home, &http)
}

/// Its buffers, TLS records and HTTP/2 settings are the defaults.
fn start_nginx(
    peers: &Peers,
    host: &Host,
    directory: &Path,
    application: SocketAddr,
) -> Result<Process> {
    let http = format!(
        r#"access_log off;
upstream application {{ server {application}; keepalive 64; }}
server {{
    listen 443 ssl;
    http2 on;
    ssl_certificate ../certs/site.crt;
    ssl_certificate_key ../certs/site.key;
    location / {{
        proxy_pass http://application;
        proxy_http_version 1.1;
        proxy_set_header Connection "";
    }}
}}"#
    );
    peers.start_nginx(&host.namespace, &home_of(host, directory)?, &http)
}

fn start_caddy(
    peers: &Peers,
    host: &Host,
    directory: &Path,
    application: SocketAddr,
) -> Result<Process> {
    let home = home_of(host, directory)?;
    let configuration = format!(
        "{{
    admin off
    auto_https off
    persist_config off
}}
https://:443 {{
    tls ../certs/site.crt ../certs/site.key
    reverse_proxy {application}
}}
"
    );
    folder::write(&home.join("Caddyfile"), configuration)?;
    let mut command = Command::new(peers.caddy());
    // Caddy keeps its state in the home directory, and would use the machine's HTTP proxy.
    command.env_clear().env("HOME", &home);
    command.arg("run").current_dir(&home);
    Process::start("caddy", command, Some(&host.namespace), &home)
}

fn start_haproxy(
    peers: &Peers,
    host: &Host,
    directory: &Path,
    application: SocketAddr,
) -> Result<Process> {
    let home = home_of(host, directory)?;
    let configuration = format!(
        "global
    nbthread 1
    maxconn 100
    ssl-load-extra-del-ext
defaults
    mode http
    timeout connect 3s
    timeout client 60s
    timeout server 60s
listen site
    bind :443 ssl crt ../certs/site.crt
    bind quic4@:443 ssl crt ../certs/site.crt alpn h3
    server application {application}
"
    );
    folder::write(&home.join("haproxy.cfg"), configuration)?;
    let mut command = peers.command("haproxy");
    command
        .args(["-db", "-f", "haproxy.cfg"])
        .current_dir(&home);
    Process::start("haproxy", command, Some(&host.namespace), &home)
}
