//! The address of the admin page or of `readiness`: ours at once, or when a predecessor leaves it.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::Context as _;

use super::listeners::Listeners;
use crate::listen::Neighbours;

/// Where the admin page will be.
pub(super) enum AdminPage {
    Bound(TcpListener),
    /// A predecessor has the address until it ends: nobody is to read its metrics as ours.
    Awaited(SocketAddr),
}

impl AdminPage {
    pub(super) fn bind(
        field: &str,
        address: SocketAddr,
        listeners: &Listeners,
    ) -> anyhow::Result<Self> {
        match listeners.page(address) {
            Ok(listener) => Ok(Self::Bound(listener)),
            Err(error)
                if error.kind() == ErrorKind::AddrInUse
                    && listeners.neighbours() == Neighbours::Predecessor =>
            {
                Ok(Self::Awaited(address))
            }
            Err(error) => {
                Err(error).with_context(|| format!("{field}: cannot listen on {address}"))
            }
        }
    }

    pub(super) async fn listener(self, listeners: &Listeners) -> std::io::Result<TcpListener> {
        let address = match self {
            Self::Bound(listener) => return Ok(listener),
            Self::Awaited(address) => address,
        };
        tracing::info!(%address, "the admin page will start when the previous router exits");
        loop {
            match listeners.page(address) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                result => return result,
            }
        }
    }
}
