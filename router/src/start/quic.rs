//! Starts HTTP/3 on the workers.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use config::router::RouterConfig;
use tokio::runtime::LocalRuntime;

use super::udp_sockets::{ResetSecret, UdpSockets};
use crate::listen;
use crate::worker::Worker;

/// Between attempts to bind a port that is in use.
const RETRY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Quic {
    addresses: Vec<SocketAddr>,
    workers: usize,
    sockets: Arc<UdpSockets>,
    secret: ResetSecret,
}

impl Quic {
    /// `None` without `https.http3`. A port that is in use is no error: a router that this one replaces keeps it until it exits.
    pub(super) fn bind(
        config: &RouterConfig,
        workers: usize,
        sockets: &Arc<UdpSockets>,
    ) -> Result<Option<Self>, (SocketAddr, io::Error)> {
        if !config.https.http3 {
            return Ok(None);
        }
        for &address in &config.https.addresses {
            match sockets.of_worker(address, 0, workers) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    tracing::warn!(%address, "another process has the UDP port: HTTP/3 starts when it is free");
                }
                bound => drop(bound.map_err(|error| (address, error))?),
            }
        }
        Ok(Some(Self {
            addresses: config.https.addresses.clone(),
            workers,
            sockets: Arc::clone(sockets),
            secret: ResetSecret::load(config.state()),
        }))
    }

    pub(super) fn spawn(&self, runtime: &LocalRuntime, worker: &Rc<Worker>, index: usize) {
        for &address in &self.addresses {
            runtime.spawn_local(self.clone().serve(address, Rc::clone(worker), index));
        }
    }

    async fn serve(self, address: SocketAddr, worker: Rc<Worker>, index: usize) {
        while !worker.is_draining() {
            if let Ok((socket, number)) = self.sockets.of_worker(address, index, self.workers) {
                let served =
                    listen::serve_quic(socket, number, self.secret.key(address), worker).await;
                return served.unwrap_or_else(
                    |error| tracing::error!(%address, %error, "cannot serve HTTP/3"),
                );
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}
