//! Starts a cluster's health check as soon as the route registry misses a node with a data disk.
//!
//! A node renews its announcement several times a minute, so this finds a dead host minutes before the next regular check would.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use crate::decisions::health;
use crate::model::clock;
use crate::model::record::Cluster;
use crate::shared::Broker;
use crate::storage::database::keys;

const INTERVAL: Duration = Duration::from_secs(5);
/// A large fleet's listing costs the route registry more, and is read less often: this long for each node.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(2);

pub(super) fn watch(broker: &Broker) {
    let mut known = BTreeSet::new();
    while !broker.view.is_stopping() {
        let has_disks = broker
            .view
            .with_clusters(|mut all| Iterator::any(&mut all, Cluster::has_disks));
        if has_disks
            && broker.view.is_leader()
            && let Some(current) = broker.driver.announcing_nodes()
        {
            for (cluster, node) in known.difference(&current) {
                // If this fails, the regular check finds the host.
                let _ = broker.runtime.block_on(check_soon(broker, cluster, node));
            }
            known = current;
        }
        thread::sleep(INTERVAL.max(INTERVAL_PER_NODE * known.len() as u32));
    }
}

async fn check_soon(broker: &Broker, name: &str, node: &str) -> anyhow::Result<()> {
    let mut transaction = broker.transaction();
    let before: Option<Cluster> = transaction.get(&keys::cluster(name)).await?;
    let sooner = |it| health::check_for_absence(it, node, clock::now());
    if let Some(cluster) = before.as_ref().and_then(sooner) {
        transaction.put_cluster(before.as_ref(), &cluster);
        transaction.commit().await?;
    }
    Ok(())
}
