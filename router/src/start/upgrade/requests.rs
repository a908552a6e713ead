//! How an upgrade is requested: by SIGUSR2, or by `router upgrade`, which waits for the result.
//! `router renew` uses the same socket.
//!
//! The command connects to the abstract socket `gatehouse-router/PID`. That needs no writable directory and leaves
//! nothing behind. Such a socket has no permissions, so each side checks the other's credentials.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixStream as StdStream};
use std::time::Duration;

use daemon::control::{self, Listener};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use crate::acme::Renewals;

const PREFIX: &str = "gatehouse-router/";
const REQUEST: &[u8; 8] = b"upgrade\n";
const RELOAD_OR_UPGRADE: &[u8] = b"reload-or-upgrade\n";
/// Followed by a name and a newline.
const RENEW: &str = "renew ";
/// Longest request, in bytes.
const MAX_REQUEST: u64 = 512;
/// How long a client may take to send its request, or to read the result.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the command waits: longer than an attempt and its rollback.
const RESULT_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest result, in bytes.
const MAX_RESULT: u64 = 1 << 20;

/// The process that serves after an upgrade.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Upgraded {
    /// Its process ID.
    pub pid: u32,
    /// Its version.
    pub version: String,
}

/// Why a router was not upgraded.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// No router runs, or it is of a version that cannot upgrade itself.
    #[error("found no running router that supports binary upgrades: start or restart it instead")]
    NotFound,
    /// Several routers run, and none was named.
    #[error("several routers are running, with the process IDs {0:?}: choose one with --pid")]
    Several(Vec<u32>),
    /// The attempt failed.
    #[error("the upgrade failed and the old process keeps serving: {0}")]
    Failed(String),
    /// The router gave no result.
    #[error(
        "no result from process {pid}: run this command as root or as the router's user, and check the router's log"
    )]
    NoResult {
        /// The router.
        pid: u32,
        /// What happened to the connection.
        source: io::Error,
    },
}

/// Upgrades the router with this process ID, or the only one in this network namespace.
///
/// # Errors
/// See [`RequestError`].
pub fn request_upgrade(pid: Option<u32>) -> Result<Upgraded, RequestError> {
    send(pid, REQUEST)?.map_err(RequestError::Failed)
}

/// As [`request_upgrade`], unless a reload applies every change; then the result is `None`.
///
/// # Errors
/// See [`RequestError`].
pub fn request_reload_or_upgrade(pid: Option<u32>) -> Result<Option<Upgraded>, RequestError> {
    send(pid, RELOAD_OR_UPGRADE)?.map_err(RequestError::Failed)
}

/// Asks the same router to renew a certificate, and returns the result of [`Renewals::request`].
///
/// # Errors
/// The router was not reached.
pub fn request_renewal(
    pid: Option<u32>,
    name: &str,
) -> Result<Result<Option<String>, String>, RequestError> {
    send(pid, format!("{RENEW}{name}\n").as_bytes())
}

fn send<T: DeserializeOwned>(
    pid: Option<u32>,
    request: &[u8],
) -> Result<Result<T, String>, RequestError> {
    let candidates = pid.map_or_else(
        || listening(&std::fs::read("/proc/net/unix").unwrap_or_default()),
        |pid| vec![pid],
    );
    let connected = |pid| Some((pid, connect(pid)?));
    let mut routers: Vec<_> = candidates.into_iter().filter_map(connected).collect();
    if routers.len() > 1 {
        let pids = routers.iter().map(|(pid, _)| *pid);
        return Err(RequestError::Several(pids.collect()));
    }
    let (pid, stream) = routers.pop().ok_or(RequestError::NotFound)?;
    let exchange = || -> io::Result<Result<T, String>> {
        let response = control::exchange(stream, request, RESULT_TIMEOUT, MAX_RESULT)?;
        Ok(serde_json::from_slice(&response)?)
    };
    exchange().map_err(|source| RequestError::NoResult { pid, source })
}

fn address(pid: u32) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{PREFIX}{pid}"))
}

/// `None` unless that very process listens: any user can bind any abstract name.
fn connect(pid: u32) -> Option<StdStream> {
    let stream = StdStream::connect_addr(&address(pid).ok()?).ok()?;
    let peer = getsockopt(&stream, PeerCredentials).ok()?;
    (u32::try_from(peer.pid()) == Ok(pid)).then_some(stream)
}

/// The process IDs in the names of routers' sockets in `/proc/net/unix`.
fn listening(table: &[u8]) -> Vec<u32> {
    let table = String::from_utf8_lossy(table);
    let pid = |line: &str| line.rsplit_once(" @")?.1.strip_prefix(PREFIX)?.parse().ok();
    let mut pids: Vec<u32> = table.lines().filter_map(pid).collect();
    pids.sort_unstable();
    pids.dedup();
    pids
}

/// The requests to this process.
pub(in crate::start) struct Requests {
    signal: Signal,
    socket: Option<Listener>,
    renewals: Option<Renewals>,
}

/// One request.
#[derive(Default)]
pub(in crate::start) struct Request {
    client: Option<UnixStream>,
    pub(in crate::start) prefers_reload: bool,
}

impl Requests {
    pub(in crate::start) fn listen(renewals: Option<Renewals>) -> io::Result<Self> {
        let bind = || Listener::bind_address(&address(std::process::id())?);
        let socket = bind().inspect_err(|error| {
            tracing::warn!(%error, "`router upgrade` cannot reach this process; SIGUSR2 still works");
        });
        Ok(Self {
            signal: signal(SignalKind::user_defined2())?,
            socket: socket.ok(),
            renewals,
        })
    }

    pub(in crate::start) async fn next(&mut self) -> Request {
        let Self {
            signal,
            socket,
            renewals,
        } = self;
        let command = async {
            let Some(socket) = socket else {
                return std::future::pending().await;
            };
            loop {
                let mut client = socket.accept().await;
                let request = control::read_request(&mut client, MAX_REQUEST);
                let Ok(Ok(request)) = timeout(CLIENT_TIMEOUT, request).await else {
                    continue;
                };
                let accepted = Request {
                    client: Some(client),
                    prefers_reload: request == RELOAD_OR_UPGRADE,
                };
                if request == REQUEST || accepted.prefers_reload {
                    return accepted;
                }
                if let Some(name) = String::from_utf8_lossy(&request).strip_prefix(RENEW) {
                    let name = name.trim_end().to_owned();
                    tokio::spawn(renew(renewals.clone(), name, accepted));
                }
            }
        };
        tokio::select! {
            _ = signal.recv() => Request::default(),
            request = command => request,
        }
    }
}

async fn renew(renewals: Option<Renewals>, name: String, request: Request) {
    let result = match renewals {
        Some(renewals) => renewals.request(&name).await,
        None => Err("the router was started without an `acme` section".to_owned()),
    };
    request.reply(&result).await;
}

impl Request {
    pub(in crate::start) async fn reply(self, result: &Result<impl Serialize, String>) {
        if let (Some(mut client), Ok(text)) = (self.client, serde_json::to_vec(result)) {
            // The result is also in the log.
            let _ = timeout(CLIENT_TIMEOUT, client.write_all(&text)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener as StdListener;

    use super::*;

    #[test]
    fn a_socket_counts_only_if_the_named_process_listens_on_it() {
        // Above the kernel's highest process ID.
        let (own, other) = (std::process::id(), std::process::id() + (1 << 23));
        let bind = |pid| StdListener::bind_addr(&address(pid).unwrap()).unwrap();
        let _sockets = [own, other].map(bind);
        let listed = listening(&std::fs::read("/proc/net/unix").unwrap());
        assert!(listed.contains(&own) && listed.contains(&other));
        assert!(connect(own).is_some());
        let result = request_upgrade(Some(other));
        assert!(matches!(result, Err(RequestError::NotFound)), "{result:?}");
    }
}
