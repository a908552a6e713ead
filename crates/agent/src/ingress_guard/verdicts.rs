//! What F5's controller has made of each Ingress, from its address and its latest event. Pure.

use std::collections::BTreeMap;

use super::objects::Ingress;
use crate::kube_api::{Event, EventType, ObjectMeta};

/// Selects the events that [`Verdicts`] reads.
pub(super) const EVENTS: &str = "involvedObject.kind=Ingress,source=nginx-ingress-controller";

const EXCLUDED_AT_START: &str = "config safety: excluded due to invalid configuration";

pub(super) struct Verdicts<'a> {
    /// By the UID of the Ingress.
    latest: BTreeMap<&'a str, &'a Event>,
    old: &'a str,
}

impl<'a> Verdicts<'a> {
    /// Events expire and are rate-limited, so an Ingress that was created before `old` needs none to count as rejected.
    pub(super) fn new(events: &'a [Event], old: &'a str) -> Self {
        let mut events = Vec::from_iter(events);
        events.sort_by_key(|event| event.metadata.resource_version.parse::<u64>().ok());
        let by_uid = events
            .into_iter()
            .map(|event| (event.involved_object.uid.as_str(), event));
        Self {
            latest: by_uid.collect(),
            old,
        }
    }

    /// Whether the controller gives the Ingress no host.
    pub(super) fn is_rejected(&self, ingress: &Ingress) -> bool {
        let is_refused = self.event(ingress).is_some_and(|event| {
            event.event_type == EventType::Warning && event.reason != "AddedOrUpdatedWithWarning"
        });
        !ingress.has_address() && (is_refused || ingress.created() < self.old)
    }

    /// Whether NGINX rejects the file that the controller wrote for the Ingress and its minions. Other Ingresses of the same
    /// Service get the same event, and only the file's name in the message tells them apart. A starting controller tells only the Ingress itself.
    pub(super) fn has_invalid_file(&self, ingress: &Ingress) -> bool {
        let ObjectMeta {
            namespace, name, ..
        } = &ingress.metadata;
        self.event(ingress).is_some_and(|event| {
            let while_running = format!("validating Ingress config {namespace}-{name}:");
            event.message.contains(&while_running) || event.message.contains(EXCLUDED_AT_START)
        })
    }

    fn event(&self, ingress: &Ingress) -> Option<&Event> {
        self.latest.get(ingress.metadata.uid.as_str()).copied()
    }
}
