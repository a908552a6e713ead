//! Whether the platform can spare this host.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use agent::component::{Authority, Shared};
use agent::layout;
use anyhow::{Context as _, Result, ensure};
use broker::admin::client::Client;
use config::ports::ETCD_CLIENT;
use registry_client::Proof;

use super::output_of;
use crate::host::edge::Edge;
use crate::model::render::etcd::etcdctl;
use crate::platform::model::broker::CONFIG;
use crate::platform::model::patches::{Member, Settings};
use crate::platform::model::{BROKER_PORT, REGISTRY_PORT};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks that every other host serves. It needs none of this host's own services.
pub(super) fn check_others(settings: &Settings) -> Result<()> {
    let mut others = settings.hosts.iter().filter(|it| it.name != settings.host);
    others.try_for_each(|it| check(it).with_context(|| format!("{} is down", it.name)))
}

/// Checks what only a host with etcd or a broker can see.
pub(super) fn check_from_inside(own: &Member) -> Result<()> {
    if own.has_etcd {
        output_of(&etcdctl(&["endpoint", "health", "--cluster"]))
            .context("not every etcd member is healthy")?;
    }
    if !own.has_broker {
        return Ok(());
    }
    let fleet = Client::new(broker::service::read_config(CONFIG.as_ref())?.state).fleet()?;
    for other in &fleet.infrastructure.brokers {
        ensure!(
            other.in_sync,
            "the broker on {} does not have all backups",
            other.name
        );
    }
    // A cluster fails the check after its upgrade while a router is down.
    ensure!(
        fleet.into_rollouts().all(|it| it.upgrading.is_empty()),
        "a rollout is changing a cluster"
    );
    Ok(())
}

fn check(host: &Member) -> Result<()> {
    for (is_wanted, port) in [(host.has_broker, BROKER_PORT), (host.has_etcd, ETCD_CLIENT)] {
        if is_wanted {
            TcpStream::connect_timeout(&SocketAddr::new(host.address, port), CONNECT_TIMEOUT)
                .with_context(|| format!("port {port}"))?;
        }
    }
    if host.has_router {
        let url = format!("https://{}", SocketAddr::new(host.address, REGISTRY_PORT));
        let ca = layout::shared(Shared::AuthorityCertificate(Authority::Cluster));
        let router = Edge::with_proof(&[url], Some(ca.into()), Proof::None)?;
        router.ask(async |client| client.health().await)?;
    }
    Ok(())
}
