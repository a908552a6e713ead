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

    pub(crate) async fn serve(self, broker: &Arc<Broker>) -> Infallible {
        let page = async {
            let Some(listener) = self.page else { return };
            if let Ok(address) = listener.local_addr() {
                tracing::info!(%address, "serving the fleet page");
            }
            let broker = Arc::clone(broker);
            let served = daemon::page::serve(listener, move |it| page::respond(&broker, it));
            if let Err(error) = served.await {
                tracing::error!(%error, "cannot serve the fleet page");
            }
        };
        tokio::join!(socket::serve(&self.socket, broker), page).0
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
