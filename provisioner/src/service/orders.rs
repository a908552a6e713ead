//! Reads the sealed orders of a provider's clusters, with the broker's own SSH access.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use broker::hosts::provider;
use broker::state::{PresentedOrder, provided};
use config::broker::BrokerConfig;
use config::cluster::Host;
use config::plans::Size;
use tempfile::TempDir;

use super::ssh_config;
use crate::host::site::all;
use crate::operations::{CancelToken, Client, Executable, Transport as _};
use crate::platform::phases::adoption::read_order_from;

/// How many clusters are read at a time.
const PARALLEL_CLUSTERS: usize = 8;

/// The orders that these clusters' masters have, and the reason for each cluster that yields none.
pub(crate) fn read(
    config: &BrokerConfig,
    clusters: &[String],
) -> Result<(Vec<PresentedOrder>, Vec<String>)> {
    let executable = Arc::new(Executable::agent().context("cannot read the agent")?);
    let (mut orders, mut failures) = (Vec::new(), Vec::new());
    for batch in clusters.chunks(PARALLEL_CLUSTERS) {
        let results = all(batch, |cluster| read_cluster(config, &executable, cluster));
        for (cluster, result) in batch.iter().zip(results) {
            match result {
                Ok(found) => orders.extend(found),
                Err(error) => {
                    failures.push(format!("{cluster}: its order cannot be read: {error:#}"))
                }
            }
        }
    }
    Ok((orders, failures))
}

/// Empty if the cluster has no master. It fails only if every master does.
fn read_cluster(
    config: &BrokerConfig,
    executable: &Arc<Executable>,
    cluster: &str,
) -> Result<Vec<PresentedOrder>> {
    let directory = TempDir::with_prefix("gatehouse-")?;
    let (mut orders, mut failure) = (Vec::new(), None);
    for master in provided::masters(&config.provider, cluster)? {
        match master.and_then(|it| read_master(config, executable, directory.path(), &it)) {
            Ok(order) => orders.push(order),
            Err(error) => failure = Some(error),
        }
    }
    failure
        .filter(|_| orders.is_empty())
        .map_or(Ok(orders), Err)
}

fn read_master(
    config: &BrokerConfig,
    executable: &Arc<Executable>,
    directory: &Path,
    master: &provider::Host,
) -> Result<PresentedOrder> {
    let client = Client {
        executable: Arc::clone(executable),
        ssh_config: ssh_config::write(
            directory,
            [master].into_iter(),
            config.ssh_config.as_deref(),
        )?,
        is_here: false,
    };
    let host = Host {
        name: master.address.to_string(),
        address: master.address,
        size: Size::Small,
        ssh: master.ssh.clone(),
    };
    let connection = client.connect(&host, &CancelToken::default());
    read_order_from(&*connection.map_err(|trouble| anyhow!("{trouble}"))?, &host)
}
