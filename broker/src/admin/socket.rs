//! The server of the operator's socket.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use config::error::quoted;
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, timeout};

use super::protocol::{Request, SOCKET_FILE, TIMEOUT, with_address};
use super::reporter;
use crate::database::keys;
use crate::operator;
use crate::record::{Cluster, Rollout, RolloutState};
use crate::rejection::Rejection;
use crate::shared::Broker;

const MAX_REQUEST_BYTES: u64 = 1024 * 1024;
/// How long a request waits for the view to catch up with the store.
const VIEW_TIMEOUT: Duration = Duration::from_secs(3);

/// Removes its file when it is dropped.
pub(super) struct Listener {
    listener: UnixListener,
    path: PathBuf,
}

impl Listener {
    pub(super) fn bind(state: &Path) -> anyhow::Result<Self> {
        let path = state.join(SOCKET_FILE);
        let bind = |address: &Path| {
            match fs::remove_file(address) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let listener = UnixListener::bind(address)?;
            fs::set_permissions(address, Permissions::from_mode(0o600))?;
            Ok(listener)
        };
        let listener = with_address(state, bind)
            .with_context(|| format!("cannot listen on {}", path.display()))?;
        Ok(Self { listener, path })
    }

    pub(super) async fn serve(&self, broker: &Arc<Broker>) -> Infallible {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let broker = Arc::clone(broker);
                    // The client reports a failed exchange.
                    tokio::spawn(async move { timeout(TIMEOUT, exchange(&broker, stream)).await });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an operator's connection");
                    sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // If it stays, the next broker replaces it.
        let _ = fs::remove_file(&self.path);
    }
}

async fn exchange(broker: &Broker, mut stream: UnixStream) -> io::Result<()> {
    // The socket had the umask's mode for a moment, and its directory may be the operator's own.
    if ![0, nix::unistd::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Ok(());
    }
    let (mut request, mut limited) = (Vec::new(), (&mut stream).take(MAX_REQUEST_BYTES));
    limited.read_to_end(&mut request).await?;
    let response = match serde_json::from_slice(&request) {
        Ok(request) => respond(broker, request).await,
        Err(error) => Err(Rejection::Invalid(format!(
            "the broker cannot read the request ({error}): use the version of provisioner that it runs"
        ))),
    };
    let response = response.unwrap_or_else(|it| encode(Err::<(), _>(it.to_string())));
    stream.write_all(&response).await
}

async fn respond(broker: &Broker, request: Request) -> Result<Vec<u8>, Rejection> {
    // A broker that has just started knows no cluster yet.
    wait_until(|| broker.view.is_connected()).await;
    match request {
        Request::Fleet => Ok(encode(Ok(reporter(broker).fleet(&broker.view.snapshot())))),
        Request::Cluster { cluster } => details(broker, &cluster),
        Request::Upgrade { parallel, skip } => {
            let names = skip.iter().map(|it| Ok(find(broker, it)?.0.name.clone()));
            let mut skip = names.collect::<Result<Vec<_>, Rejection>>()?;
            skip.sort();
            skip.dedup();
            let rollout = match same_rollout(broker, parallel, &skip)? {
                Some(rollout) => rollout,
                None => operator::start_rollout(broker, parallel, skip).await?,
            };
            upgrade(broker, rollout).await
        }
        Request::CancelUpgrade => upgrade(broker, operator::cancel_rollout(broker).await?).await,
        Request::Undelete { cluster } => {
            let name = find(broker, &cluster)?.0.name.clone();
            operator::undelete(broker, &name).await?;
            catch_up(broker, &keys::cluster(&name)).await?;
            details(broker, &name)
        }
        Request::DeleteWithoutBackup { cluster } => {
            let name = find(broker, &cluster)?.0.name.clone();
            operator::delete_without_backup(broker, &name).await?;
            catch_up(broker, &keys::cluster(&name)).await?;
            details(broker, &name)
        }
    }
}

/// The running rollout, if the request repeats it. A request that forgets one of its skipped clusters is rejected.
fn same_rollout(
    broker: &Broker,
    parallel: usize,
    skip: &[String],
) -> Result<Option<Rollout>, Rejection> {
    let running = broker.view.rollout();
    let Some(running) = running.filter(|it| it.state == RolloutState::Running) else {
        return Ok(None);
    };
    let is_forgotten = |name: &&String| !skip.contains(name) && find(broker, name).is_ok();
    if let Some(name) = running.skip.iter().find(is_forgotten) {
        return Err(Rejection::Conflict(format!(
            "the running fleet upgrade skips {name}: repeat `--skip {name}`, or run `provisioner fleet upgrade --cancel` first"
        )));
    }
    Ok(Some(running).filter(|it| {
        it.parallel == parallel && it.skip == skip && it.release == *broker.plans.latest()
    }))
}

async fn upgrade(broker: &Broker, rollout: Rollout) -> Result<Vec<u8>, Rejection> {
    catch_up(broker, keys::ROLLOUT).await?;
    let mut reporter = reporter(broker);
    reporter.rollout = Some(rollout);
    Ok(encode(Ok(reporter.fleet(&broker.view.snapshot()).upgrade)))
}

fn details(broker: &Broker, wanted: &str) -> Result<Vec<u8>, Rejection> {
    let (cluster, is_claimed) = find(broker, wanted)?;
    Ok(encode(Ok(reporter(broker).details(&cluster, is_claimed))))
}

/// A name comes first: a tenant chooses its instance IDs, and could choose the name of another's cluster.
fn find(broker: &Broker, wanted: &str) -> Result<(Arc<Cluster>, bool), Rejection> {
    let mut clusters = broker.view.snapshot().clusters;
    if let Some(index) = clusters.iter().position(|it| it.0.name == wanted) {
        return Ok(clusters.swap_remove(index));
    }
    clusters.retain(|it| it.0.instance_id == wanted);
    if clusters.len() > 1 {
        let names: Vec<&str> = clusters.iter().map(|it| it.0.name.as_str()).collect();
        return Err(Rejection::Conflict(format!(
            "several accounts use the instance ID {}: name one of the clusters {}",
            quoted(wanted),
            names.join(", ")
        )));
    }
    clusters
        .pop()
        .ok_or_else(|| match broker.view.is_connected() {
            true => operator::unknown(wanted),
            false => Rejection::Unavailable,
        })
}

/// Waits for the view to show a record's last change, so that the operator's next command sees it.
async fn catch_up(broker: &Broker, key: &str) -> Result<(), Rejection> {
    if let Some(entry) = broker.transaction().entry(key).await? {
        wait_until(|| broker.view.snapshot().revision >= entry.modified).await;
    }
    Ok(())
}

async fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + VIEW_TIMEOUT;
    while !condition() && Instant::now() < deadline {
        sleep(Duration::from_millis(10)).await;
    }
}

fn encode<T: Serialize>(response: Result<T, String>) -> Vec<u8> {
    serde_json::to_vec(&response).expect("reports have only text keys")
}
