//! Starts HTTP/3 on the workers.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use config::router::RouterConfig;
use tokio::runtime::LocalRuntime;

use super::reset_secrets::RouterResetSecrets;
use super::udp_sockets::UdpSockets;
use crate::listen;
use crate::quic::ResetSecrets;
use crate::tls::SharedTickets;
use crate::worker::Worker;

/// Between attempts to bind a port that is in use.
const RETRY: Duration = Duration::from_secs(1);
/// Between two checks for earlier processes that have exited.
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Quic {
    addresses: Vec<SocketAddr>,
    workers: usize,
    sockets: Arc<UdpSockets>,
    reset_secrets: Arc<dyn ResetSecrets>,
}

impl Quic {
    /// `None` without `https.http3`. A port that is in use is no error: a router that this one replaces keeps it until it exits.
    pub(super) fn bind(
        config: &RouterConfig,
        workers: usize,
        sockets: &Arc<UdpSockets>,
        tickets: Option<SharedTickets>,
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
            reset_secrets: Arc::new(RouterResetSecrets::load(config.state(), tickets)),
        }))
    }

    pub(super) fn spawn(&self, runtime: &LocalRuntime, worker: &Rc<Worker>, index: usize) {
        for &address in &self.addresses {
            runtime.spawn_local(self.clone().serve(address, Rc::clone(worker), index));
        }
        if index == 0 {
            runtime.spawn_local(adopt_orphans(Arc::clone(&self.sockets)));
        }
    }

    async fn serve(self, address: SocketAddr, worker: Rc<Worker>, index: usize) {
        while !worker.is_draining() {
            if let Ok((socket, number)) = self.sockets.of_worker(address, index, self.workers) {
                let served = listen::serve_quic(socket, number, self.reset_secrets, worker).await;
                return served.unwrap_or_else(
                    |error| tracing::error!(%address, %error, "cannot serve HTTP/3"),
                );
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

async fn adopt_orphans(sockets: Arc<UdpSockets>) {
    loop {
        tokio::time::sleep(ORPHAN_CHECK_INTERVAL).await;
        if let Err(error) = sockets.adopt_orphans() {
            tracing::warn!(%error, "cannot take the packets of an exited router: its HTTP/3 clients wait for their timeout");
        }
    }
}
