//! Ingress objects that the controller does not serve, or serves without their protection, and a gateway that it cannot reach.

use std::collections::BTreeMap;

use agent::ingress_guard::CLOSED;
use anyhow::Result;
use config::cluster::{Gateway, IngressController};
use daemon::timestamp::{from_unix_seconds, rfc3339};

use crate::host::site::Site;
use crate::model::kube::{self, Event, Ingress};
use crate::model::plan::View;
use crate::model::render::ingress::annotations::{self, COMMUNITY, Protection, SOURCE_RANGES};
use crate::model::render::ingress::{CLASS, template};
use crate::model::untrusted;
use crate::phases::addons;

/// How long a controller may take to give an accepted Ingress its address.
const GRACE_SECONDS: i64 = 120;

/// One message for each such Ingress.
///
/// # Errors
/// If Ingresses or their events cannot be listed.
pub(crate) fn problems(site: &Site<'_>, master: &str, view: &View<'_>) -> Result<Vec<String>> {
    let api = site.kube().on(master);
    let events = api.list(&kube::events().field("involvedObject.kind=Ingress"))?;
    let old = from_unix_seconds(view.known.now - GRACE_SECONDS);
    // A controller with an outdated configuration may write no addresses.
    let old = addons::is_ingress_current(view).then(|| rfc3339(old));
    let ingresses = api.list(&kube::ingresses())?;
    let mut protections = Vec::new();
    if let Some(&controller) = view.stack.ingress.first() {
        protections = annotations::protections(view.spec, controller);
        if controller == IngressController::F5 && !enforces_allow_lists(view) {
            let prefixes = SOURCE_RANGES.map(|it| format!("{COMMUNITY}{it}")).into();
            protections.push(Protection {
                prefixes,
                equivalent: None,
                advice: "the next apply updates the controller",
            });
        }
    }
    let mut gateway = Vec::new();
    if let Gateway::Service {
        namespace, name, ..
    } = &view.spec.gateway
    {
        let service = format!("{namespace}/{name}");
        if !api.list(&kube::ready_services())?.contains(&service) {
            gateway.push(format!("the gateway's Service {service} has no ready pod, so hosts without an Ingress get 502: start its controller, or correct `gateway`"));
        }
    }
    Ok([
        gateway,
        exposed(&ingresses, &protections),
        closed(&ingresses),
        if view.stack.ingress.first() == Some(&IngressController::F5) {
            colliding(&ingresses)
        } else {
            Vec::new()
        },
        rejected(&ingresses, &events, old.as_deref()),
    ]
    .concat())
}

fn enforces_allow_lists(view: &View<'_>) -> bool {
    view.cluster.objects.iter().flatten().any(|it| {
        it["data"][template::FILE]
            .as_str()
            .is_some_and(|it| it.contains(SOURCE_RANGES[0]))
    })
}

fn class(ingress: &Ingress) -> Option<&String> {
    ingress
        .metadata
        .annotations
        .get("kubernetes.io/ingress.class")
        .or(ingress.spec.ingress_class_name.as_ref())
}

/// F5's controller writes each Ingress to NAMESPACE-NAME.conf, and reports no collision.
fn colliding(ingresses: &[Ingress]) -> Vec<String> {
    let mut files = BTreeMap::new();
    let names = ingresses
        .iter()
        .filter(|it| class(it).is_some_and(|it| it == CLASS))
        .map(|it| it.metadata.full_name());
    names
        .filter_map(|name| {
            let other = files.insert(name.replace('/', "-"), name.clone())?;
            Some(format!(
                "only one of the Ingresses {other} and {name} is served: rename one"
            ))
        })
        .collect()
}

fn closed(ingresses: &[Ingress]) -> Vec<String> {
    let problem = |Ingress { metadata, .. }: &Ingress| {
        let reason = untrusted::line(metadata.annotations.get(CLOSED)?);
        Some(format!(
            "Ingress {} is closed: {reason}",
            metadata.full_name()
        ))
    };
    ingresses.iter().filter_map(problem).collect()
}

/// Admission refuses these, but they may predate it.
fn exposed(ingresses: &[Ingress], protections: &[Protection]) -> Vec<String> {
    let ours = ingresses
        .iter()
        .filter(|it| class(it).is_none_or(|it| it == CLASS));
    ours.filter_map(|Ingress { metadata, .. }| {
        protections.iter().find_map(|it| {
            let name = it.ignored(&metadata.annotations)?;
            Some(format!(
                "Ingress {} is exposed, because {name} is not enforced: {}",
                metadata.full_name(),
                it.advice
            ))
        })
    })
    .collect()
}

/// A controller reports a rejection in an event, which expires after an hour; the missing address remains. `old` is the time
/// before which an Ingress must have been created for that to count.
fn rejected(ingresses: &[Ingress], events: &[Event], old: Option<&str>) -> Vec<String> {
    let mut events = Vec::from_iter(events);
    events.sort_by_key(|it| it.order());
    let latest: BTreeMap<&String, &Event> = events
        .into_iter()
        .filter(|it| it.source.component == "nginx-ingress-controller")
        .map(|it| (&it.involved_object.uid, it))
        .collect();
    let problem = |ingress: &Ingress| {
        let metadata = &ingress.metadata;
        let class = class(ingress);
        if class.is_some_and(|it| it != CLASS) {
            return None;
        }
        let has_address = !ingress.status.load_balancer.ingress.is_empty();
        let event = latest.get(&metadata.uid);
        let refusal = event.filter(|it| {
            // A warning about, say, a missing TLS secret leaves the Ingress in service.
            let is_partly_served = ["is taken by", "Basic auth"]
                .iter()
                .any(|text| it.message.contains(text));
            it.severity == "Warning"
                && (it.reason != "AddedOrUpdatedWithWarning" || is_partly_served)
        });
        let reason = match refusal {
            Some(event) => untrusted::line(&event.message),
            None if has_address || metadata.creation_timestamp.as_deref()? > old? => return None,
            None if class.is_none() => format!("it has no class: set `ingressClassName: {CLASS}`"),
            None => "it has no address: check whether another Ingress has its host".to_owned(),
        };
        let name = metadata.full_name();
        Some(format!("Ingress {name} is rejected: {reason}"))
    };
    ingresses.iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ingresses_that_share_a_file_name_collide() {
        let items = [("a", "b-c"), ("a", "b"), ("a-b", "c")].map(|(namespace, name)| json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"ingressClassName": CLASS}}));
        let ingresses = kube::ingresses()
            .parse(&json!({"items": items}).to_string())
            .unwrap();
        assert_eq!(
            colliding(&ingresses),
            ["only one of the Ingresses a/b-c and a-b/c is served: rename one"]
        );
    }

    #[test]
    fn an_ingress_is_rejected_by_its_latest_event_or_by_a_missing_address() {
        let ingress = |name: &str, class: Option<&str>, created: &str, has_address: bool| {
            let addresses = Vec::from_iter(has_address.then(|| json!({"hostname": "a"})));
            json!({
                "metadata": {"namespace": "shop", "name": name, "uid": name, "creationTimestamp": created},
                "spec": {"ingressClassName": class},
                "status": {"loadBalancer": {"ingress": addresses}},
            })
        };
        let event = |uid: &str, version: &str, reason: &str| {
            json!({
                "metadata": {"resourceVersion": version},
                "source": {"component": "nginx-ingress-controller"},
                "involvedObject": {"uid": uid},
                "type": if reason == "AddedOrUpdated" { "Normal" } else { "Warning" },
                "reason": reason,
                "message": "hosts\u{1b}are\ntaken",
            })
        };
        let (old, new, ours) = ("2026-01-01", "2026-03-01", Some(CLASS));
        let ingresses = json!({"items": [
            ingress("served", ours, old, true),
            ingress("new", ours, new, false),
            ingress("foreign", Some("traefik"), old, false),
            ingress("repaired", ours, old, true),
            ingress("warned", ours, old, true),
            ingress("second", ours, new, false),
            ingress("expired", ours, old, false),
            ingress("classless", None, old, false),
        ]});
        let events = json!({"items": [
            event("repaired", "10", "AddedOrUpdated"),
            event("repaired", "9", "Rejected"),
            event("warned", "11", "AddedOrUpdatedWithWarning"),
            event("second", "12", "Rejected"),
        ]});
        let ingresses = kube::ingresses().parse(&ingresses.to_string()).unwrap();
        let events = kube::events().parse(&events.to_string()).unwrap();
        assert_eq!(
            rejected(&ingresses, &events, Some("2026-02-01")),
            [
                r"Ingress shop/second is rejected: hosts\u001bare taken",
                "Ingress shop/expired is rejected: it has no address: check whether another Ingress has its host",
                "Ingress shop/classless is rejected: it has no class: set `ingressClassName: nginx`",
            ]
        );
        assert_eq!(rejected(&ingresses, &events, None).len(), 1);
    }
}
