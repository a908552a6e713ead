//! The operator's endpoints: a Unix socket for `provisioner fleet`, and a read-only page with metrics on loopback.

pub mod client;
mod credentials;
pub mod metrics;
mod page;
mod protocol;
mod socket;

use std::convert::Infallible;
use std::net::TcpListener;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use config::broker::BrokerConfig;

use crate::fleet::Reporter;
use crate::model::record::Subject;
use crate::shared::Broker;

/// The endpoints, bound but not yet served.
pub(crate) struct Admin {
    socket: daemon::control::Listener,
    page: Option<TcpListener>,
}

impl Admin {
    /// The caller must hold the state directory's lock, because an existing socket is replaced.
    pub(crate) fn bind(config: &BrokerConfig) -> Result<Self> {
        let page = config.admin.map(|address| {
            daemon::page::bind(address).with_context(|| format!("cannot listen on {address}"))
        });
        Ok(Self {
            page: page.transpose()?,
            socket: socket::bind(&config.state)?,
        })
    }

    /// Serves the page on a thread of its own until the process exits, because most of its responses report on the whole fleet.
    pub(crate) fn start_page(&mut self, broker: &Arc<Broker>) -> Result<()> {
        let Some(listener) = self.page.take() else {
            return Ok(());
        };
        tracing::info!(address = %listener.local_addr()?, "serving the fleet page");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let broker = Arc::clone(broker);
        let serve = move || {
            let served = daemon::page::serve(listener, move |it| page::respond(&broker, it));
            if let Err(error) = runtime.block_on(served) {
                tracing::error!(%error, "cannot serve the fleet page");
            }
        };
        let thread = std::thread::Builder::new().name("page".to_owned());
        thread
            .spawn(serve)
            .map(drop)
            .context("cannot start the thread of the fleet page")
    }

    /// Serves the socket.
    pub(crate) async fn serve(self, broker: &Arc<Broker>) -> Infallible {
        socket::serve(&self.socket, broker).await
    }
}

fn reporter(broker: &Broker) -> Reporter<'_> {
    Reporter {
        at: broker.view.situation(),
        plans: &broker.plans,
        upgrade: broker.view.rollout(Subject::Release),
        reconfiguration: broker.view.rollout(Subject::Settings),
        maintenance: broker.view.rollout(Subject::Hosts),
        store_connected: broker.view.is_connected(),
        infrastructure: broker.view.with_infrastructure(|it| it.clone()),
        problems: broker.view.problems(),
    }
}
