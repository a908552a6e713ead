//! The reverse proxy on the edge host. It has one worker, writes an access log to /dev/null, and presents a client certificate.

use anyhow::Result;
use harness::bench::peers::Peers;
use harness::ca::KeyKind;
use harness::edge::{Edge, router};
use harness::folder;
use harness::process::Process;

use crate::cluster::INGRESS_NAME;
use crate::hosts::Hosts;
use crate::load::Placement;

/// The router issues its client certificates only if it has a route registry.
const REGISTRY: &str = "registry:
  state: state
  api: {addresses: ['127.0.0.1:8444'], certificate: registry.crt, key: registry.key, client_ca: ca.crt}
";

/// A running proxy.
pub(crate) struct EdgeProxy {
    pub(crate) process: Process,
    /// The CA of its client certificate, in PEM.
    pub(crate) client_ca: String,
}

/// Writes the files that both proxies need. The edge's CA also stands for the cluster's.
pub(crate) fn prepare(hosts: &Hosts) -> Result<Edge> {
    let mut edge = Edge::new("path")?;
    edge.move_to(&hosts.edge);
    edge.certificate("site", &[Placement::HOSTS], KeyKind::Ecdsa)?;
    folder::write(&edge.folder().join("ca.crt"), edge.ca.pem())?;
    Ok(edge)
}

impl EdgeProxy {
    /// Starts the router, with routes like those that the workers' registrars announce.
    pub(crate) fn start_router(edge: &mut Edge, hosts: &Hosts) -> Result<Self> {
        let registry = edge.ca.issue(&["127.0.0.1"], KeyKind::Ecdsa)?;
        registry.write(edge.folder(), "registry")?;
        let operator = edge.ca.issue_client("spiffe://gatehouse/operator/bench")?;
        operator.write(edge.folder(), "operator")?;
        for placement in Placement::ALL {
            let (name, host) = (placement.name(), placement.host());
            let endpoints = serde_json::to_string(&hosts.node_ports(placement))?;
            let routes = format!(
                "tenant: bench
upstreams:
  {name}:
    endpoints: {endpoints}
    tls: {{server_name: {INGRESS_NAME}, ca: ../ca.crt, client_certificate: true}}
routes: [{{host: {host}, upstream: {name}}}]
"
            );
            edge.routes(name, &routes)?;
        }
        REGISTRY.clone_into(&mut edge.more);
        let router = edge.start_under(&["sh", "-c", r#"exec "$0" "$@" >/dev/null"#])?;
        let arguments = "registry --registry https://127.0.0.1:8444 --ca ca.crt \
                         --certificate operator.crt --key operator.key client-ca get bench";
        let get = router::tool(&[])?.args(arguments.split(' '));
        let get = get.folder(edge.folder());
        Ok(Self {
            client_ca: get.namespace(Some(&hosts.edge.namespace)).succeed()?,
            process: router.process,
        })
    }

    /// Starts NGINX, with the buffers of `./x bench router` and the router's forwarding headers.
    pub(crate) fn start_nginx(edge: &Edge, hosts: &Hosts, peers: &Peers) -> Result<Self> {
        let client = edge
            .ca
            .issue_mutual(&["edge.example.org"], KeyKind::Ecdsa)?;
        client.write(edge.folder(), "client")?;
        let server = |placement: Placement| {
            let (name, host) = (placement.name(), placement.host());
            let endpoints = hosts.node_ports(placement).into_iter();
            let endpoints = String::from_iter(endpoints.map(|it| format!("server {it}; ")));
            format!(
                r#"upstream {name} {{ {endpoints}keepalive 256; keepalive_timeout 55s; }}
server {{
    server_name {host};
    listen 443 ssl;
    ssl_certificate certs/site.crt;
    ssl_certificate_key certs/site.key;
    location / {{
        proxy_pass https://{name};
        proxy_ssl_verify on;
        proxy_ssl_trusted_certificate ca.crt;
        proxy_ssl_server_name on;
        proxy_ssl_name {INGRESS_NAME};
        proxy_ssl_certificate client.crt;
        proxy_ssl_certificate_key client.key;
        proxy_buffering off;
        proxy_buffer_size 64k;
        proxy_buffers 4 64k;
        proxy_http_version 1.1;
        proxy_set_header Connection "";
        proxy_set_header Host $host;
        proxy_set_header X-Forwarded-For $remote_addr;
        proxy_set_header X-Forwarded-Proto https;
        proxy_set_header X-Forwarded-Host $host;
        proxy_set_header X-Forwarded-Port 443;
        proxy_set_header Forwarded "for=$remote_addr;host=$host;proto=https";
    }}
}}"#
            )
        };
        let servers = Placement::ALL.map(server).concat();
        let http = format!(
            "access_log /dev/null combined buffer=64k; keepalive_requests 1000000000;\n{servers}"
        );
        Ok(Self {
            process: peers.start_nginx(&hosts.edge.namespace, edge.folder(), &http)?,
            client_ca: edge.ca.pem().to_owned(),
        })
    }
}
