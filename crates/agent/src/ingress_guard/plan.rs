//! Decides what one round of the guard changes, without I/O.
//!
//! The guard fails closed. It closes Ingresses and creates placeholders on the evidence of the objects that it can read, but it
//! opens an Ingress or deletes a placeholder only if nothing that it could not read might still be a reason to keep them.

use serde_json::Value;

use super::conflicts::{self, is_ours, is_protected};
use super::objects::Ingress;
use super::placeholders;
use super::verdicts::Verdicts;
use crate::kube_api::{Event, ObjectList, ObjectMeta};

pub(super) struct GuardPlan<'a> {
    /// Each Ingress comes with the reason to close it, or with `None` to open it.
    pub annotations: Vec<(&'a Ingress, Option<String>)>,
    pub missing_placeholders: Vec<Value>,
    pub obsolete_placeholders: Vec<&'a str>,
}

impl<'a> GuardPlan<'a> {
    /// `events` is `None` if they could not be listed. An Ingress that was created before `old` should have its address by now.
    pub(super) fn new(
        ingresses: &'a ObjectList<Ingress>,
        events: Option<&ObjectList<Event>>,
        old: &str,
    ) -> Self {
        let verdicts = Verdicts::new(events.map_or(&[], |list| &list.items), old);
        let lacks_events = events.is_none_or(|list| !list.unreadable.is_empty());
        // Only an event shows that a new Ingress was rejected. Once the Ingress is old, its address shows it.
        let undecided = Vec::from_iter(ingresses.items.iter().filter(|ingress| {
            lacks_events
                && is_ours(ingress)
                && !ingress.has_address()
                && !verdicts.is_rejected(ingress)
        }));
        let is_any_unknown = |condition: &dyn Fn(&ObjectMeta) -> bool| {
            ingresses.may_have_unreadable(condition)
                || undecided.iter().any(|ingress| condition(&ingress.metadata))
        };

        let mut annotations = conflicts::changes(&ingresses.items, &verdicts);
        annotations.retain(|(ingress, reason)| {
            reason.is_some()
                || !is_any_unknown(&|other| other.namespace == ingress.metadata.namespace)
        });
        let (missing_placeholders, mut obsolete_placeholders) =
            placeholders::changes(&ingresses.items, &verdicts);
        if is_any_unknown(&is_protected) {
            obsolete_placeholders.clear();
        }
        Self {
            annotations,
            missing_placeholders,
            obsolete_placeholders,
        }
    }
}
