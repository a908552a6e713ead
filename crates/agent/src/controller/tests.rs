//! Each delay in these tests is either zero or longer than any test, so the machine's speed does not matter.

use anyhow::{anyhow, ensure};
use serde_json::json;
use tokio::time::timeout;

use super::*;
use crate::kube_api::Node;
use crate::kube_api::scripted::ScriptedReply::{self, EmptyBody, Failure, Json, Silence};
use crate::kube_api::scripted::{ScriptedApi, damaged, failure, list_response, stored};

const NEVER: Duration = Duration::from_secs(86_400);
const AT_ONCE: Duration = Duration::ZERO;

struct NodeCounter {
    api: ScriptedApi,
    fails: bool,
    /// Each round that got a list adds its numbers of readable and unreadable Nodes.
    counts: Vec<(usize, usize)>,
}

impl Controller for NodeCounter {
    const RESYNC: Duration = NEVER;

    async fn reconcile(&mut self, round: &mut Round) -> Result<()> {
        let selection = ListParams::default().labels("a").fields("b");
        let nodes = round
            .list_and_watch::<Node>(&self.api.client, &selection)
            .await?;
        self.counts
            .push((nodes.items.len(), nodes.unreadable.len()));
        ensure!(!self.fails, "the round failed");
        Ok(())
    }
}

impl NodeCounter {
    fn new(list: ScriptedReply, watch: ScriptedReply) -> Self {
        let api = ScriptedApi::new(move |request| match request.contains("watch=true") {
            true => watch.clone(),
            false => list.clone(),
        });
        Self {
            api,
            fails: false,
            counts: Vec::new(),
        }
    }

    async fn is_due_within(
        &mut self,
        limit: Duration,
        backoff: Duration,
        resync: Duration,
    ) -> bool {
        let mut schedule = RoundSchedule {
            debounce: AT_ONCE,
            min_backoff: backoff,
            ..RoundSchedule::new(resync)
        };
        timeout(limit, schedule.reconcile_and_wait(self))
            .await
            .is_ok()
    }

    async fn continues(&mut self, backoff: Duration, resync: Duration) -> bool {
        self.is_due_within(Duration::from_secs(60), backoff, resync)
            .await
    }

    async fn waits(&mut self, backoff: Duration, resync: Duration) -> bool {
        !self
            .is_due_within(Duration::from_millis(30), backoff, resync)
            .await
    }
}

fn no_nodes() -> ScriptedReply {
    Json(list_response(&[]))
}

#[tokio::test]
async fn a_change_since_the_list_starts_a_round_even_during_a_backoff() {
    for fails in [false, true] {
        let change = json!({"type": "MODIFIED", "object": {"metadata": null}});
        let mut controller = NodeCounter::new(no_nodes(), Json(change));
        controller.fails = fails;
        assert!(controller.continues(NEVER, NEVER).await);
        let (watch, _) = &controller.api.requests()[1];
        for part in [
            "GET /api/v1/nodes?",
            "resourceVersion=77",
            "labelSelector=a",
            "fieldSelector=b",
        ] {
            assert!(watch.contains(part), "{watch}");
        }
        assert!(!watch.contains("allowWatchBookmarks"), "{watch}");
    }
}

#[tokio::test]
async fn without_changes_a_success_waits_for_the_resync_and_a_failure_for_the_backoff() {
    let mut controller = NodeCounter::new(no_nodes(), Silence);
    assert!(controller.continues(NEVER, AT_ONCE).await);
    assert!(controller.waits(AT_ONCE, NEVER).await);
    controller.fails = true;
    assert!(controller.continues(AT_ONCE, NEVER).await);
    assert!(controller.waits(NEVER, NEVER).await);
}

#[tokio::test]
async fn a_broken_watch_starts_a_round_after_the_backoff() {
    let expired = json!({"type": "ERROR", "object": failure(410)});
    for watch in [Failure(403), EmptyBody, Json(expired), Json(json!("text"))] {
        let mut controller = NodeCounter::new(no_nodes(), watch);
        assert!(controller.continues(AT_ONCE, NEVER).await);
        assert!(controller.waits(NEVER, NEVER).await);
    }
}

#[tokio::test]
async fn a_failed_list_is_retried_and_never_passes_for_an_empty_one() {
    let without_items = json!({"metadata": {"resourceVersion": "1"}});
    for list in [
        Failure(500),
        EmptyBody,
        Json(without_items),
        Json(json!({"items": []})),
    ] {
        let mut controller = NodeCounter::new(list, Silence);
        assert!(controller.continues(AT_ONCE, NEVER).await);
        assert!(controller.waits(NEVER, NEVER).await);
        assert_eq!(controller.counts, []);
    }
}

#[tokio::test]
async fn unreadable_objects_are_listed_apart_and_cause_no_retries() {
    let node = stored(json!({"spec": null, "status": {"addresses": null}, "newField": 1}));
    let mut nodes = damaged(&node, &["/metadata", "/metadata/name"]);
    nodes.extend([json!(null), node]);
    let mut controller = NodeCounter::new(Json(list_response(&nodes)), Silence);
    assert!(controller.continues(NEVER, AT_ONCE).await);
    assert_eq!(controller.counts, [(1, 7)]);
    assert!(controller.waits(AT_ONCE, NEVER).await);
}

#[test]
fn the_backoff_grows_only_while_the_same_error_repeats() {
    let mut schedule = RoundSchedule::new(Duration::from_secs(30));
    for (error, needs_polling, seconds) in [
        (Some("a"), false, 2),
        (Some("a"), false, 4),
        (Some("a"), false, 8),
        (Some("a"), false, 8),
        (Some("a"), true, 2),
        (Some("b"), false, 2),
        (None, false, 30),
        (None, true, 2),
        (Some("b"), false, 2),
    ] {
        let mut round = Round {
            needs_polling,
            ..Round::default()
        };
        round.note(error.map_or(Ok(()), |message| Err(anyhow!(message))));
        assert_eq!(schedule.record(&round).as_secs(), seconds);
    }
}
