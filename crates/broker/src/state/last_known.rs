//! Each broker's own copy of how its clusters are reached, so that the operator gets a kubeconfig while the store is unavailable.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use daemon::files::Replacement;
use serde::{Deserialize, Serialize};

use crate::driver::Target;
use crate::model::lookup;
use crate::model::record::{Cluster, Phase};
use crate::shared::Broker;

/// In the state directory. Backups of the platform leave out the files whose names start with `broker.`.
const FILE: &str = "broker.last-known.json";
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct LastKnownCluster {
    instance_id: String,
    target: Target,
}

/// The running cluster with this name or instance ID, as the broker of this state directory last knew it.
///
/// # Errors
/// If there is no such file or cluster, or several accounts use the instance ID.
pub fn target(state: &Path, wanted: &str) -> Result<Target> {
    let path = state.join(FILE);
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let clusters: Vec<LastKnownCluster> =
        serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display()))?;
    let found = lookup::by_name_or_instance_id(clusters, wanted, |cluster| {
        (&cluster.target.name, &cluster.instance_id)
    })?;
    let found = found
        .with_context(|| format!("the broker's last known clusters do not include {wanted:?}"))?;
    Ok(found.target)
}

/// The file's entries by the clusters' names, each with the record that it was made from.
type Entries = BTreeMap<String, (Arc<Cluster>, Arc<LastKnownCluster>)>;

/// Rewrites the file whenever a running cluster's hosts or settings have changed.
pub(crate) async fn keep(broker: &Arc<Broker>) -> std::convert::Infallible {
    let mut revision = None;
    let mut written: Option<Arc<Entries>> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let snapshot = broker.view.snapshot();
        if !broker.view.is_connected() || revision == Some(snapshot.revision) {
            continue;
        }
        let broker = Arc::clone(broker);
        let before = written.clone();
        let clusters = snapshot.clusters.into_iter().map(|(cluster, _)| cluster);
        // A thousand cluster files take long enough to delay requests.
        let update =
            tokio::task::spawn_blocking(move || update(&broker, clusters, before.as_deref()));
        match update.await.map_err(io::Error::other).flatten() {
            Ok(current) => {
                written = Some(Arc::new(current));
                revision = Some(snapshot.revision);
            }
            Err(error) => tracing::warn!(%error, "cannot write the last known clusters"),
        }
    }
}

/// Makes the entries of the records that have changed, and writes the file if any entry differs.
fn update(
    broker: &Broker,
    clusters: impl Iterator<Item = Arc<Cluster>>,
    before: Option<&Entries>,
) -> io::Result<Entries> {
    let mut current = Entries::new();
    for cluster in clusters.filter(|cluster| cluster.phase == Phase::Running) {
        let entry = match before.and_then(|before| before.get(&cluster.name)) {
            Some((record, entry)) if Arc::ptr_eq(record, &cluster) => Arc::clone(entry),
            _ => Arc::new(LastKnownCluster {
                instance_id: cluster.instance_id.clone(),
                target: Target {
                    backup: None,
                    ..broker.target(&cluster)
                },
            }),
        };
        current.insert(cluster.name.clone(), (cluster, entry));
    }
    let listed = content(&current);
    if before.is_none_or(|before| content(before) != listed) {
        write(&broker.config.state, &listed)?;
    }
    Ok(current)
}

fn content(entries: &Entries) -> Vec<&LastKnownCluster> {
    entries.values().map(|(_, entry)| &**entry).collect()
}

fn write(state: &Path, clusters: &[&LastKnownCluster]) -> io::Result<()> {
    let mut file = Replacement::begin(&state.join(FILE), 0o600)?;
    file.write_all(&serde_json::to_vec(clusters)?)?;
    file.finish()
}
