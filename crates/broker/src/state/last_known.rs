//! Each broker's own copy of how its clusters are reached, so that the operator gets a kubeconfig while the store is unavailable.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use daemon::files::Replacement;
use serde::{Deserialize, Serialize};

use crate::driver::Target;
use crate::model::record::Phase;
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
    // A name comes first, because a tenant could choose another cluster's name as its instance ID.
    let (named, mut others): (Vec<_>, Vec<_>) = clusters
        .into_iter()
        .partition(|cluster| cluster.target.name == wanted);
    others.retain(|cluster| cluster.instance_id == wanted);
    match (&named[..], &others[..]) {
        ([cluster], _) | ([], [cluster]) => Ok(cluster.target.clone()),
        ([], []) => bail!("the broker's last known clusters do not include {wanted:?}"),
        _ => bail!(
            "several accounts use the instance ID {wanted:?}: name one of the clusters {}",
            Vec::from_iter(others.iter().map(|cluster| cluster.target.name.as_str())).join(", ")
        ),
    }
}

/// Rewrites the file whenever a running cluster's hosts or settings have changed.
pub(crate) async fn keep(broker: &Arc<Broker>) -> std::convert::Infallible {
    let mut revision = None;
    let mut written: Option<Arc<Vec<LastKnownCluster>>> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let snapshot = broker.view.snapshot();
        if !broker.view.is_connected()
            || revision.replace(snapshot.revision) == Some(snapshot.revision)
        {
            continue;
        }
        let broker = Arc::clone(broker);
        let before = written.clone();
        // A thousand cluster files take long enough to delay requests.
        let update = tokio::task::spawn_blocking(move || {
            let clusters = snapshot.clusters.iter().map(|(cluster, _)| cluster);
            let running = clusters.filter(|cluster| cluster.phase == Phase::Running);
            let current = Vec::from_iter(running.map(|cluster| LastKnownCluster {
                instance_id: cluster.instance_id.clone(),
                target: Target {
                    backup: None,
                    ..broker.target(cluster)
                },
            }));
            if before.is_none_or(|before| *before != current) {
                write(&broker.config.state, &current)?;
            }
            io::Result::Ok(Arc::new(current))
        });
        match update.await.map_err(io::Error::other).flatten() {
            Ok(current) => written = Some(current),
            Err(error) => tracing::warn!(%error, "cannot write the last known clusters"),
        }
    }
}

fn write(state: &Path, clusters: &[LastKnownCluster]) -> io::Result<()> {
    let mut file = Replacement::begin(&state.join(FILE), 0o600)?;
    file.write_all(&serde_json::to_vec(clusters)?)?;
    file.finish()
}
