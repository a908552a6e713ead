//! A worker's end of the tunnel from the routers to LoadBalancer Services.
//!
//! Mutual TLS keeps the clients' bytes from whoever gets a dead worker's address. The server name has the Service's
//! NodePort, so the relay has no state. It is not part of the ingress, whose reloads would end sessions.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use certificates::pem;
use config::ports::{NODE_PORTS, TCP_RELAY};
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// Its systemd unit.
pub const UNIT: &str = "gatehouse-tcp-relay.service";
/// Its certificate and key, without `.crt` and `.key`.
pub const IDENTITY: &str = "/etc/kubernetes/pki/tcp-relay";
/// The CAs of the routers' client certificates.
pub const ROUTER_CA: &str = "/etc/gatehouse/router-ca.pem";
/// What follows the first label of a server name.
pub const DOMAIN: &str = ".tcp.gatehouse.internal";
const HANDSHAKE: Duration = Duration::from_secs(10);
/// kube-proxy sends connections to a dead worker's pods for almost a minute, and picks again for each attempt.
const CONNECT: Duration = Duration::from_secs(2);
const ATTEMPTS: usize = 4;
/// One TLS record.
const BUFFER_BYTES: usize = 16 << 10;

/// Its command line.
#[derive(Debug, clap::Args)]
pub struct RelayArgs {
    /// This worker's address
    #[arg(long)]
    address: IpAddr,
}

/// Where a connection goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    /// A worker without a default route cannot reach cluster IPs, but it reaches its own NodePorts.
    pub node_port: u16,
    /// Whether the Service gets the router's PROXY protocol header.
    pub proxy_protocol: bool,
}

impl Destination {
    /// Such as `31234.tcp.gatehouse.internal`.
    pub(crate) fn server_name(self) -> String {
        let option = if self.proxy_protocol { "-proxy" } else { "" };
        format!("{}{option}{DOMAIN}", self.node_port)
    }

    fn parse(server_name: &str) -> Option<Self> {
        let label = server_name.strip_suffix(DOMAIN)?;
        let plain = label.strip_suffix("-proxy");
        let port = plain.unwrap_or(label).parse().ok();
        Some(Self {
            node_port: port.filter(|it| NODE_PORTS.contains(it))?,
            proxy_protocol: plain.is_some(),
        })
    }
}

pub(crate) fn run(args: &RelayArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let address = SocketAddr::new(args.address, TCP_RELAY);
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("listen on {address}"))?;
        let mut current = Tls::read(None)?;
        loop {
            let Ok((router, peer)) = listener.accept().await else {
                // Out of descriptors, most likely.
                sleep(Duration::from_millis(50)).await;
                continue;
            };
            match Tls::read(Some(&current)) {
                Ok(tls) => current = tls,
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "keeping the previous CAs")
                }
            }
            let served = serve(router, current.acceptor.clone(), args.address);
            tokio::spawn(async move {
                if let Err(error) = served.await {
                    tracing::info!(%peer, error = format!("{error:#}"), "a connection failed");
                }
            });
        }
    })
}

/// The routers' CAs change without a restart, which would end all sessions.
#[derive(Clone)]
struct Tls {
    router_ca: Arc<[u8]>,
    acceptor: TlsAcceptor,
}

impl Tls {
    fn read(previous: Option<&Self>) -> Result<Self> {
        let read = |path: &str| fs::read(path).with_context(|| format!("read {path}"));
        let router_ca = read(ROUTER_CA)?;
        if let Some(same) = previous.filter(|it| *it.router_ca == router_ca) {
            return Ok(same.clone());
        }
        let roots = pem::authorities(&router_ca)?.roots().clone();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
                .build()?;
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(clients)
            .with_single_cert(
                pem::parse_chain(&read(&format!("{IDENTITY}.crt"))?)?,
                pem::parse_key(&read(&format!("{IDENTITY}.key"))?)?,
            )?;
        Ok(Self {
            router_ca: router_ca.into(),
            acceptor: Arc::new(config).into(),
        })
    }
}

async fn serve(router: TcpStream, acceptor: TlsAcceptor, worker: IpAddr) -> Result<()> {
    tune(&router)?;
    let opening = async {
        let mut router = acceptor.accept(router).await?;
        let header = read_header(&mut router).await?;
        anyhow::Ok((router, header))
    };
    let (mut router, header) = timeout(HANDSHAKE, opening)
        .await
        .context("the handshake timed out")??;
    let Some(header) = header else { return Ok(()) };
    let name = router.get_ref().1.server_name().unwrap_or_default();
    let destination =
        Destination::parse(name).with_context(|| format!("{name:?} names no NodePort"))?;
    let address = SocketAddr::new(worker, destination.node_port);
    let connected = connect(address).await;
    if connected.is_err() {
        // After a reset without any data, the router sends its client to another worker.
        reset_on_close(router.get_ref().0, true)?;
    }
    let mut service = connected.with_context(|| format!("connect to {address}"))?;
    // Neither side may take a failure for an ordinary end: the Service gets a reset, and the router no close_notify.
    reset_on_close(&service, true)?;
    if destination.proxy_protocol {
        service.write_all(&header).await?;
    }
    let copied =
        copy_bidirectional_with_sizes(&mut router, &mut service, BUFFER_BYTES, BUFFER_BYTES).await;
    if copied.is_ok() {
        reset_on_close(&service, false)?;
    }
    Ok(())
}

fn reset_on_close(stream: &TcpStream, resets: bool) -> std::io::Result<()> {
    SockRef::from(stream).set_linger(resets.then_some(Duration::ZERO))
}

/// The router's PROXY protocol version 2 header. `None` for a health check, which must not reach the Service: MySQL blocks a
/// host that connects too often without logging in.
async fn read_header(router: &mut (impl AsyncRead + Unpin)) -> Result<Option<Vec<u8>>> {
    const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
    const LOCAL: u8 = 0x20;
    let mut start = [0; 16];
    router.read_exact(&mut start).await?;
    ensure!(
        start.starts_with(SIGNATURE),
        "the route lacks `proxy_protocol`"
    );
    let mut addresses = vec![0; u16::from_be_bytes([start[14], start[15]]).into()];
    router.read_exact(&mut addresses).await?;
    Ok((start[SIGNATURE.len()] != LOCAL).then(|| [&start[..], &addresses].concat()))
}

async fn connect(address: SocketAddr) -> Result<TcpStream> {
    for _ in 0..ATTEMPTS {
        if let Ok(stream) = timeout(CONNECT, TcpStream::connect(address)).await {
            let stream = stream?;
            tune(&stream)?;
            return Ok(stream);
        }
    }
    anyhow::bail!("timed out: check the Service's pods and NetworkPolicies")
}

/// Keepalives find dead peers, and keep an idle session's entry in connection tracking.
fn tune(stream: &TcpStream) -> std::io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(30))
        .with_interval(Duration::from_secs(10))
        .with_retries(3);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)?;
    stream.set_nodelay(true)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_server_name_carries_only_a_node_port(node_port: u16, proxy_protocol: bool) {
            let destination = Destination { node_port, proxy_protocol };
            let name = destination.server_name();
            prop_assert!(rustls::pki_types::DnsName::try_from(name.as_str()).is_ok());
            prop_assert_eq!(Destination::parse(&name), NODE_PORTS.contains(&node_port).then_some(destination));
        }
    }

    #[tokio::test]
    async fn only_a_clients_header_opens_a_connection() {
        let header = |command: u8, addresses: &[u8]| {
            [
                b"\r\n\r\n\0\r\nQUIT\n",
                &[command, 0x11, 0, addresses.len() as u8][..],
                addresses,
            ]
            .concat()
        };
        let client = header(0x21, &[7; 12]);
        let mut input = &[&client[..], b"data"].concat()[..];
        assert_eq!(read_header(&mut input).await.unwrap(), Some(client));
        assert_eq!(input, b"data");
        assert_eq!(
            read_header(&mut &header(0x20, &[])[..]).await.unwrap(),
            None
        );
        read_header(&mut &b"SSH-2.0-OpenSSH_9.2\r\n"[..])
            .await
            .unwrap_err();
    }
}
