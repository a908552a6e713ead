//! Probes the servers of `inbound.ssh_recovery`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::lock;
use crate::guard::Guard;

/// It outlasts one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until it is aborted.
pub(super) async fn run(guard: Arc<Mutex<Guard>>) {
    loop {
        let servers = lock(&guard).probed_servers();
        let is_reachable = servers.is_empty() || is_any_reachable(servers).await;
        let pause = lock(&guard).record_probe(is_reachable);
        sleep(pause).await;
    }
}

async fn is_any_reachable(servers: Vec<String>) -> bool {
    let connect = |server| async {
        matches!(
            timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await,
            Ok(Ok(_))
        )
    };
    let attempts = JoinSet::from_iter(servers.into_iter().map(connect));
    attempts.join_all().await.contains(&true)
}
