//! An HTTP/3 client on quinn. Debian's h2load has no QUIC, and a full HTTP/3 library would take most of the client's core.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, Endpoint, SendStream};
use tokio::task::JoinSet;

use crate::backend::{SMALL, SMALL_BYTES};
use crate::load::exchange::{Version, client};
use crate::load::{Done, Target};
use crate::site::HOST;

const CONNECTIONS: u32 = 16;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Frame types and an error code of RFC 9114.
const DATA: u64 = 0;
const HEADERS: u64 = 1;
const NO_ERROR: u32 = 0x100;
/// How a field section without a dynamic table begins with `:status: 200`: indexed, or as a literal (RFC 9204, appendix A).
const STATUS_200: [&[u8]; 2] = [b"\0\0\xd9", b"\0\0\x5f\x09\x03200"];

/// What each request asks for.
#[derive(Clone, Copy)]
pub(crate) struct File {
    pub(crate) path: &'static str,
    pub(crate) bytes: usize,
}

/// Sends `requests` requests over 16 connections, with `streams` at a time on each.
pub(crate) fn run(file: File, streams: u32, requests: u32, target: &Target) -> Result<Done> {
    on_each_connection(requests, target, move |client| async move {
        let (connection, _control) = client.connect().await?;
        let mut tasks = JoinSet::new();
        for _ in 0..streams {
            let (client, connection) = (client.clone(), connection.clone());
            tasks.spawn(async move {
                while client.take_request() {
                    get(&connection, file).await?;
                }
                anyhow::Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect::<Result<()>>()?;
        client.close(&connection).await;
        Ok(())
    })
}

/// Makes `requests` connections, each with a full handshake and one request.
pub(crate) fn handshakes(requests: u32, target: &Target) -> Result<Done> {
    let file = File {
        path: SMALL,
        bytes: SMALL_BYTES,
    };
    on_each_connection(requests, target, move |client| async move {
        while client.take_request() {
            let (connection, _control) = client.connect().await?;
            get(&connection, file).await?;
            connection.close(NO_ERROR.into(), b"");
        }
        client.endpoint.wait_idle().await;
        Ok(())
    })
}

#[derive(Clone)]
struct Client {
    endpoint: Endpoint,
    server: std::net::SocketAddr,
    left: Arc<AtomicU32>,
}

fn on_each_connection<F>(requests: u32, target: &Target, work: impl Fn(Client) -> F) -> Result<Done>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let mut tls = Arc::unwrap_or_clone(client(Version::Tls13, &target.authority)?);
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let (start, left) = (Instant::now(), Arc::new(AtomicU32::new(requests)));
    runtime.block_on(async {
        let mut tasks = JoinSet::new();
        for _ in 0..CONNECTIONS {
            let mut endpoint = Endpoint::client((Ipv4Addr::UNSPECIFIED, 0).into())?;
            endpoint.set_default_client_config(config.clone());
            tasks.spawn(work(Client {
                endpoint,
                server: target.https,
                left: Arc::clone(&left),
            }));
        }
        let results = tokio::time::timeout(TIMEOUT, tasks.join_all())
            .await
            .context("HTTP/3 load")?;
        results.into_iter().collect::<Result<()>>()
    })?;
    Ok(Done {
        requests,
        wall: start.elapsed(),
    })
}

impl Client {
    fn take_request(&self) -> bool {
        self.left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1))
            .is_ok()
    }

    /// The control stream, with its empty SETTINGS, must stay open.
    async fn connect(&self) -> Result<(Connection, SendStream)> {
        let connection = self.endpoint.connect(self.server, HOST)?.await?;
        let mut control = connection.open_uni().await?;
        control.write_all(&[0, 4, 0]).await?;
        Ok((connection, control))
    }

    async fn close(&self, connection: &Connection) {
        connection.close(NO_ERROR.into(), b"");
        self.endpoint.wait_idle().await;
    }
}

async fn get(connection: &Connection, file: File) -> Result<()> {
    // GET, https and `accept: */*` are in the static table, as are the names of the authority and the path.
    let mut fields = vec![0, 0, 0xd1, 0xd7];
    for (name, value) in [(0x50, HOST), (0x51, file.path)] {
        fields.extend([name, u8::try_from(value.len())?]);
        fields.extend(value.bytes());
    }
    fields.push(0xdd);
    let (mut request, mut response) = connection.open_bi().await?;
    request
        .write_all(&[&[1, u8::try_from(fields.len())?], &fields[..]].concat())
        .await?;
    request.finish()?;
    let response = response.read_to_end(2 * file.bytes + 4096).await?;
    let bytes = body_bytes(&response).with_context(|| {
        format!(
            "not a whole response with status 200: {}",
            response[..response.len().min(100)].escape_ascii()
        )
    })?;
    ensure!(
        bytes == file.bytes,
        "{bytes} bytes of body where {} are due",
        file.bytes
    );
    Ok(())
}

fn body_bytes(mut stream: &[u8]) -> Option<usize> {
    let (mut is_ok, mut bytes) = (false, 0);
    while !stream.is_empty() {
        let (kind, length) = (integer(&mut stream)?, integer(&mut stream)?);
        let payload = stream.split_off(..usize::try_from(length).ok()?)?;
        match kind {
            DATA => bytes += payload.len(),
            HEADERS => is_ok = STATUS_200.iter().any(|it| payload.starts_with(it)),
            _ => {}
        }
    }
    is_ok.then_some(bytes)
}

/// RFC 9000, section 16.
fn integer(input: &mut &[u8]) -> Option<u64> {
    let first = *input.first()?;
    let rest = &input.split_off(..1 << (first >> 6))?[1..];
    Some(
        rest.iter()
            .fold(u64::from(first & 0x3f), |sum, it| sum << 8 | u64::from(*it)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_response_with_status_200_counts() {
        let response = [1, 3, 0, 0, 0xd9, 0, 0x40, 2, 7, 7, 0, 1, 7];
        assert_eq!(body_bytes(&response), Some(3));
        assert_eq!(body_bytes(&response[..12]), None);
        assert_eq!(body_bytes(&[1, 3, 0, 0, 0xdb]), None);
    }
}
