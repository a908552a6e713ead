//! Ingress objects that the controller does not serve.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use daemon::timestamp::rfc3339;
use serde_json::Value;

use crate::phases::addons;
use crate::plan::View;
use crate::render::ingress::CLASS;
use crate::site::Site;
use crate::untrusted;

/// How long a controller may take to give an accepted Ingress its address.
const GRACE_SECONDS: i64 = 120;

/// One message for each such Ingress.
///
/// # Errors
/// If Ingresses or their events cannot be listed.
pub(crate) fn problems(site: &Site<'_>, master: &str, view: &View<'_>) -> Result<Vec<String>> {
    let list = |arguments: &[&str]| -> Result<Value> {
        let text = super::get(site, master, &[arguments, &["-A", "-o=json"]].concat())?;
        serde_json::from_str(&text).with_context(|| format!("list {}", arguments[0]))
    };
    let events = list(&["events", "--field-selector=involvedObject.kind=Ingress"])?;
    let old =
        Duration::from_secs(u64::try_from(view.known.now - GRACE_SECONDS).unwrap_or_default());
    // A controller that an earlier release configured writes no addresses.
    let old = addons::is_ingress_current(view).then(|| rfc3339(UNIX_EPOCH + old));
    Ok(rejected(&list(&["ingresses"])?, &events, old.as_deref()))
}

/// A controller reports a rejection in an event, which expires after an hour; the missing address remains. `old` is the time
/// before which an Ingress must have been created for that to count.
fn rejected(ingresses: &Value, events: &Value, old: Option<&str>) -> Vec<String> {
    let mut events: Vec<&Value> = events["items"].as_array().into_iter().flatten().collect();
    // Timestamps have whole seconds.
    events.sort_by_key(|it| {
        let version = it["metadata"]["resourceVersion"].as_str();
        version.and_then(|it| it.parse::<u64>().ok())
    });
    let latest: BTreeMap<Option<&str>, &Value> = events
        .into_iter()
        .filter(|it| it["source"]["component"] == "nginx-ingress-controller")
        .map(|it| (it["involvedObject"]["uid"].as_str(), it))
        .collect();
    let problem = |ingress: &Value| {
        let metadata = &ingress["metadata"];
        let annotation = metadata["annotations"]["kubernetes.io/ingress.class"].as_str();
        let class = annotation.or(ingress["spec"]["ingressClassName"].as_str());
        if class.is_some_and(|it| it != CLASS) {
            return None;
        }
        let has_address = ingress["status"]["loadBalancer"]["ingress"][0].is_object();
        let event = latest.get(&metadata["uid"].as_str());
        let refusal = event.filter(|it| {
            // A warning about, say, a missing TLS secret leaves the Ingress in service.
            it["type"] == "Warning" && it["reason"] != "AddedOrUpdatedWithWarning"
        });
        let reason = match refusal {
            Some(event) => untrusted::line(event["message"].as_str()?),
            None if has_address || metadata["creationTimestamp"].as_str()? > old? => return None,
            None if class.is_none() => format!("it has no class: set `ingressClassName: {CLASS}`"),
            None => "it has no address: check whether another Ingress has its host".to_owned(),
        };
        let (namespace, name) = (metadata["namespace"].as_str()?, metadata["name"].as_str()?);
        Some(format!("Ingress {namespace}/{name} is rejected: {reason}"))
    };
    let items = ingresses["items"].as_array().into_iter().flatten();
    items.filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_ingress_is_rejected_by_its_latest_event_or_by_a_missing_address() {
        let ingress = |name: &str, class: Option<&str>, created: &str, has_address: bool| {
            let addresses = has_address.then(|| json!([{"hostname": "a"}]));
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
