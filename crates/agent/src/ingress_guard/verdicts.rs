//! What F5's controller has made of each Ingress, from its address and its latest event. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::kube_api::text;

/// Selects the events that [`Verdicts`] reads.
pub(super) const EVENTS: &str = "involvedObject.kind=Ingress,source=nginx-ingress-controller";

pub(super) struct Verdicts<'a> {
    /// By the UID of the Ingress.
    latest: BTreeMap<&'a str, &'a Value>,
    old: &'a str,
}

impl<'a> Verdicts<'a> {
    /// Events expire and are rate-limited, so an Ingress that was created before `old` needs none to count as rejected.
    pub(super) fn new(events: &'a [Value], old: &'a str) -> Self {
        let mut events = Vec::from_iter(events);
        events.sort_by_key(|it| text(&it["metadata"]["resourceVersion"]).parse::<u64>().ok());
        let by_uid = events
            .into_iter()
            .map(|it| (text(&it["involvedObject"]["uid"]), it));
        Self {
            latest: by_uid.collect(),
            old,
        }
    }

    /// Whether the controller gives the Ingress no host.
    pub(super) fn is_rejected(&self, ingress: &Value) -> bool {
        let is_refused = self.event(ingress).is_some_and(|it| {
            it["type"] == "Warning" && it["reason"] != "AddedOrUpdatedWithWarning"
        });
        !has_address(ingress) && (is_refused || created(ingress) < self.old)
    }

    /// Whether NGINX rejects the file that the controller wrote for the Ingress and its minions. Other Ingresses of the same
    /// Service get the same event, and only the file's name in the message tells them apart.
    pub(super) fn has_invalid_file(&self, ingress: &Value) -> bool {
        let [namespace, name] = ["namespace", "name"].map(|it| text(&ingress["metadata"][it]));
        self.event(ingress).is_some_and(|it| {
            text(&it["message"]).contains(&format!("validating Ingress config {namespace}-{name}:"))
        })
    }

    fn event(&self, ingress: &Value) -> Option<&Value> {
        self.latest.get(text(&ingress["metadata"]["uid"])).copied()
    }
}

/// The controller removes the address of an Ingress that it rejects.
pub(super) fn has_address(ingress: &Value) -> bool {
    !ingress["status"]["loadBalancer"]["ingress"][0].is_null()
}

/// In RFC 3339, so that it sorts as text.
pub(super) fn created(ingress: &Value) -> &str {
    text(&ingress["metadata"]["creationTimestamp"])
}
