//! Restores the volumes that can leave a held worker, so that their pods need not wait for the others.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::cancelled;
use super::session::{Call, Session};
use crate::decisions::gate::{self, Asset, Refusal};
use crate::decisions::health;
use crate::driver::{Context, NodeFacts};
use crate::model::failure::Failure;

/// A call in which the gate decides on the volumes that go back in time, because their worker stays.
struct RescueCall<'a>(Call<'a>);

pub(super) fn run(session: &Session<'_>, node: &str, claims: &[String]) -> Result<(), Failure> {
    let title = format!("Restoring volumes of {node}");
    let working = session.with_working_nodes(&session.progress(&title)?);
    let call = RescueCall(session.call(&title));
    session
        .backend
        .rescue_volumes(&session.desired(&working), node, claims, &call)
}

impl Context for RescueCall<'_> {
    fn confirm_removal(&self, node: &str, facts: &NodeFacts) -> Result<(), Failure> {
        let session = self.0.session;
        let at = session.at();
        let recorded = session.try_update(|cluster| {
            if session.job.is_cancelled() || session.job.is_superseded(cluster, &at) {
                return Err(cancelled());
            }
            let slot = cluster.slot(node).ok_or(Refusal::Unknown);
            slot.and_then(|slot| gate::decide(cluster, Asset::RecentWrites(slot, facts), &at))
                .map_err(|refusal| refusal.of(node))?;
            health::record_superseded(cluster, node, facts.rollbacks.keys());
            Ok(())
        });
        recorded.map(drop)
    }

    fn progress(&self, text: &str) {
        self.0.progress(text);
    }

    fn approve(&self, is_destructive: bool) -> bool {
        self.0.approve(is_destructive)
    }

    fn resize(&self, node: &str) -> Result<(), Failure> {
        self.0.resize(node)
    }

    fn enlarge_disk(&self, node: &str, bytes: u64) -> Result<(), Failure> {
        self.0.enlarge_disk(node, bytes)
    }

    fn cancelled(&self) -> &Arc<AtomicBool> {
        self.0.cancelled()
    }
}
