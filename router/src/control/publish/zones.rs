//! Publishes the rules for unavailable names, and keeps withdrawn routes across restarts.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use registry::route::ExclusiveZones;

use super::{Control, lock};
use crate::route::RouteTarget;
use crate::route::snapshot::Snapshot;
use crate::system::state_files::write_private;

const FILE: &str = "withdrawn-routes.json";
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

impl Control {
    /// Replaces the zones of some tenants.
    pub fn apply_zones(&self, zones: ExclusiveZones) {
        let state = &mut *lock(&self.state);
        state.unavailable.set_zones(zones, &mut state.interner);
        let snapshot = Snapshot {
            generation: state.snapshot.generation + 1,
            unavailable: state.unavailable.table.clone(),
            ..Snapshot::clone(&state.snapshot)
        };
        self.publish(state, snapshot);
        self.metrics.control.registry_size(state.registry_size());
    }

    /// Whether the route for a rule of [`Snapshot::unavailable`] is likely to return. `now` is in Unix seconds.
    pub fn expects_route(&self, rule: &RouteTarget, now: u64) -> bool {
        lock(&self.state).unavailable.is_expected(rule, now)
    }

    /// Reads the withdrawn routes from the registry's state directory. Call it before the first zones are applied.
    pub fn load_withdrawn(&self, directory: &Path) {
        let file = directory.join(FILE);
        match std::fs::read(&file).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(saved) => lock(&self.state).unavailable.restore(saved),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %file.display(), %error, "cannot read the withdrawn routes: their names return 503 to all clients");
            }
        }
    }

    /// Saves them there after each change. Never returns.
    pub async fn keep_withdrawn_saved(self: &Arc<Self>, directory: &Path) {
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            if !std::mem::take(&mut lock(&self.state).unavailable.is_unsaved) {
                continue;
            }
            let (control, file) = (Arc::clone(self), directory.join(FILE));
            let saving = tokio::task::spawn_blocking(move || {
                let withdrawn = lock(&control.state).unavailable.withdrawn();
                write_private(&file, &serde_json::to_vec(&withdrawn)?)
            });
            if let Err(error) = saving.await.unwrap_or_else(|panic| Err(panic.into())) {
                tracing::error!(directory = %directory.display(), %error, "cannot save the withdrawn routes");
                lock(&self.state).unavailable.is_unsaved = true;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
