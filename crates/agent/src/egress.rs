//! The proxy through which an API server reaches webhooks, aggregated APIs, kubelets and pods.
//!
//! The tenant chooses those addresses, and a master may reach more than a pod does. The API server's egress selector sends
//! each connection here, as HTTP CONNECT on a Unix socket.

use std::fs::{self, Permissions};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result};
use config::net::IpRange;
use config::ports::API_SERVER;
use hyper::http::uri::Authority;
use registry_client::named::{first_that_answers, look_up};
use serde::{Deserialize, Serialize};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional,
};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::host::get::block_on;

/// The proxy's unit.
pub const UNIT: &str = "gatehouse-egress.service";
/// Where it listens, in the unit's runtime directory.
pub const SOCKET: &str = "/run/gatehouse-egress/socket";
/// The [`Filter`], as JSON. It is read for each connection.
pub const CONFIG: &str = "/etc/gatehouse/egress.json";

/// Those of the API server's own dialer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const KEEPALIVE: Duration = Duration::from_secs(30);
const MAX_REQUEST_BYTES: u64 = 4096;
/// The API server puts a status line into its error. This one does not reveal whether a name exists.
const FORBIDDEN: &str =
    "403 the address is unknown, or closed to pods and API servers (firewall.pods)";

/// Where an API server may connect: where a pod may.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    /// Open even if `deny` has them: the workers and the pod network.
    pub cluster: Vec<IpRange>,
    /// Only their API servers are open.
    pub masters: Vec<IpAddr>,
    /// `firewall.pods.deny`
    pub deny: Vec<IpRange>,
    /// `firewall.pods.allow`
    pub allow: Vec<IpRange>,
}

impl Filter {
    /// `is_local`: whether the address is one of this host's, as is its gateway in the pod network.
    fn permits(&self, target: SocketAddr, is_local: bool) -> bool {
        let address = target.ip().to_canonical();
        let is_in = |ranges: &[IpRange]| ranges.iter().any(|it| it.contains(address));
        if self.masters.contains(&address) {
            return target.port() == API_SERVER;
        }
        if is_local || address.is_loopback() || address.is_unspecified() {
            return false;
        }
        // Pods have no IPv6, so `deny` may lack the operator's IPv6 networks.
        let is_closed = match address {
            IpAddr::V4(it) => it.is_link_local() || is_in(&self.deny),
            IpAddr::V6(_) => true,
        };
        !is_closed || is_in(&self.cluster) || is_in(&self.allow)
    }
}

pub(crate) fn run() -> Result<()> {
    block_on(async {
        let listener = UnixListener::bind(SOCKET).context(SOCKET)?;
        // The API server is root without CAP_DAC_OVERRIDE. No other user gains anything by it.
        fs::set_permissions(SOCKET, Permissions::from_mode(0o666))?;
        daemon::notify::notify(daemon::notify::READY);
        loop {
            match listener.accept().await {
                Ok((client, _)) => drop(tokio::spawn(serve(client))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    })
}

async fn serve(client: UnixStream) -> Result<()> {
    let mut client = BufReader::new(client);
    let mut head = (&mut client).take(MAX_REQUEST_BYTES).lines();
    let request = head.next_line().await?.unwrap_or_default();
    while head.next_line().await?.is_some_and(|it| !it.is_empty()) {}
    let connected = timeout(CONNECT_TIMEOUT, connect(&request)).await;
    match connected.unwrap_or_else(|_| Err("504 the connection timed out".to_owned())) {
        Ok(mut server) => {
            SockRef::from(&server).set_tcp_keepalive(
                &TcpKeepalive::new()
                    .with_time(KEEPALIVE)
                    .with_interval(KEEPALIVE),
            )?;
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
            copy_bidirectional(&mut client, &mut server).await?;
        }
        Err(status) => {
            client
                .write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes())
                .await?
        }
    }
    Ok(())
}

/// Connects to the addresses that it has checked, so a second DNS response cannot change them. The error is a status line.
async fn connect(request: &str) -> Result<TcpStream, String> {
    let (host, port) = target(request).ok_or("400 the request is not CONNECT HOST:PORT")?;
    let filter = fs::read(CONFIG)
        .ok()
        .and_then(|it| serde_json::from_slice::<Filter>(&it).ok());
    let filter = filter.ok_or_else(|| format!("500 cannot read {CONFIG}"))?;
    let mut addresses = look_up(&host, port).await.unwrap_or_default();
    addresses.retain(|it| filter.permits(*it, is_local(it.ip())));
    if addresses.is_empty() {
        return Err(FORBIDDEN.to_owned());
    }
    let connected = first_that_answers(&addresses, CONNECT_TIMEOUT).await;
    connected.map_err(|it| format!("502 {it}"))
}

fn target(request: &str) -> Option<(String, u16)> {
    let (authority, _) = request.strip_prefix("CONNECT ")?.split_once(' ')?;
    let authority: Authority = authority.parse().ok()?;
    Some((
        authority.host().trim_matches(['[', ']']).to_owned(),
        authority.port_u16()?,
    ))
}

/// The kernel sends to a local address from that address. Connecting a UDP socket sends nothing.
fn is_local(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let any = if address.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    };
    let Ok(socket) = UdpSocket::bind(any) else {
        return true;
    };
    socket.connect((address, 9)).is_ok() && socket.local_addr().is_ok_and(|it| it.ip() == address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_api_server_reaches_what_a_pod_does() {
        let ranges = |texts: &[&str]| Vec::from_iter(texts.iter().map(|it| it.parse().unwrap()));
        let filter = Filter {
            cluster: ranges(&["10.0.0.2", "10.244.0.0/16"]),
            masters: vec![[10, 0, 0, 1].into()],
            deny: ranges(&["10.0.0.0/8"]),
            allow: ranges(&["10.9.9.9"]),
        };
        let permits = |authority: &str, is_local| {
            let (host, port) = target(&format!("CONNECT {authority} HTTP/1.1")).unwrap();
            filter.permits(SocketAddr::new(host.parse().unwrap(), port), is_local)
        };
        for open in [
            "10.0.0.2:10250",
            "10.244.3.4:443",
            "10.0.0.1:8443",
            "10.9.9.9:443",
            "192.0.2.1:443",
        ] {
            assert!(permits(open, false), "{open}");
        }
        for closed in [
            "10.0.0.3:443",
            "10.0.0.1:22",
            "127.0.0.2:80",
            "0.0.0.0:80",
            "169.254.169.254:80",
            "[::ffff:169.254.169.254]:80",
            "[::1]:80",
            "[2001:db8::1]:443",
        ] {
            assert!(!permits(closed, false), "{closed}");
        }
        assert!(!permits("10.244.3.0:9100", true));
    }
}
