//! Closed Ingresses that hold the host of a rejected Ingress with a password or an allow list. Its requests would otherwise go
//! to a wildcard host or to the cluster's gateway. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::conflicts::{CLASS, CLOSED, is_ours, is_protected};
use super::objects::Ingress;
use super::verdicts::Verdicts;

/// The controller's own namespace. Hosts are claimed across namespaces, but admission compares Ingresses only within one, so
/// a placeholder keeps nobody from correcting theirs.
pub const NAMESPACE: &str = "ingress-nginx";
/// The label of a placeholder.
pub const PLACEHOLDER: &str = "gatehouse/placeholder";

/// The placeholders to create, and the names of those to delete.
pub(super) fn changes<'a>(
    ingresses: &'a [Ingress],
    verdicts: &Verdicts<'_>,
) -> (Vec<Value>, Vec<&'a str>) {
    let (existing, others): (Vec<_>, Vec<_>) = ingresses.iter().partition(|it| is_placeholder(it));
    let mut hosts: BTreeMap<&str, Vec<&Ingress>> = BTreeMap::new();
    for ingress in others.into_iter().filter(|it| is_ours(it)) {
        for host in ingress
            .spec
            .rules
            .iter()
            .filter_map(|rule| rule.host.as_deref())
        {
            hosts.entry(host).or_default().push(ingress);
        }
    }
    let mut obsolete = BTreeMap::from_iter(
        existing
            .into_iter()
            .map(|ingress| (ingress.metadata.name.as_str(), ingress)),
    );
    let mut missing = Vec::new();
    for (host, claims) in hosts {
        let is_exposed =
            |ingress: &&&Ingress| is_protected(&ingress.metadata) && verdicts.is_rejected(ingress);
        let Some(rejected) = claims.iter().find(is_exposed) else {
            continue;
        };
        if claims.iter().any(|ingress| ingress.has_address()) {
            continue;
        }
        // The oldest Ingress gets the host, so the placeholder must be the youngest. One that ties is deleted, and made again.
        let youngest = claims
            .iter()
            .map(|ingress| ingress.created())
            .max()
            .unwrap_or_default();
        let (name, wanted) = placeholder(host, rejected, youngest);
        match obsolete.get(name.as_str()) {
            Some(existing) if existing.created() > youngest => drop(obsolete.remove(name.as_str())),
            Some(_) => {}
            None => missing.push(wanted),
        }
    }
    (missing, obsolete.into_keys().collect())
}

pub(super) fn is_placeholder(ingress: &Ingress) -> bool {
    ingress.metadata.namespace == NAMESPACE && ingress.metadata.labels.contains_key(PLACEHOLDER)
}

/// Returns the name and the manifest of the placeholder for a host.
fn placeholder(host: &str, rejected: &Ingress, youngest: &str) -> (String, Value) {
    let owner = format!("{}/{}", rejected.metadata.namespace, rejected.metadata.name);
    let hash = crate::sha256::of(format!("{host} {owner} {youngest}"));
    let name = format!("closed-{}", &hash[..16]);
    let reason = format!(
        "it holds the host \"{host}\" until the rejected Ingress {owner} is corrected or deleted"
    );
    let backend = json!({"service": {"name": "closed", "port": {"number": 80}}});
    let rule = json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let manifest = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"namespace": NAMESPACE, "name": name, "labels": {PLACEHOLDER: ""}, "annotations": {CLOSED: reason}},
        "spec": {"ingressClassName": CLASS, "rules": [rule]},
    });
    (name, manifest)
}

#[cfg(test)]
mod tests {
    use super::super::conflicts::PROTECTIONS;
    use super::super::conflicts::tests::{event, ingress, served};
    use super::*;
    use crate::kube_api::scripted::decoded;

    fn admin(created: &str) -> Value {
        ingress("admin", created, "/", json!({PROTECTIONS[0]: "a"}))
    }

    fn counts(ingresses: &[Value], events: &[Value]) -> (usize, usize) {
        let ingresses = decoded(ingresses);
        let (missing, obsolete) = changes(&ingresses, &Verdicts::new(&decoded(events), "5"));
        (missing.len(), obsolete.len())
    }

    #[test]
    fn only_the_unserved_host_of_a_rejected_protection_is_held() {
        let plain = ingress("login", "1", "/", json!({}));
        assert_eq!(counts(&[admin("2")], &[]), (1, 0));
        assert_eq!(
            counts(&[admin("6")], &[event("admin", 1, "Rejected", "")]),
            (1, 0)
        );
        for ingresses in [
            vec![admin("6")],
            vec![served(admin("2"))],
            vec![plain.clone()],
            vec![admin("2"), served(plain)],
        ] {
            assert_eq!(counts(&ingresses, &[]), (0, 0), "{ingresses:?}");
        }
        for reason in ["AddedOrUpdated", "AddedOrUpdatedWithWarning"] {
            let events = [
                event("admin", 10, reason, ""),
                event("admin", 9, "Rejected", ""),
            ];
            assert_eq!(counts(&[admin("6")], &events), (0, 0));
        }
    }

    #[test]
    fn a_placeholder_never_keeps_a_host_from_its_ingress() {
        let held = |created: &str| {
            let mut held = changes(&decoded(&[admin("2")]), &Verdicts::new(&[], "5"))
                .0
                .remove(0);
            held["metadata"]["creationTimestamp"] = created.into();
            served(held)
        };
        assert_eq!(counts(&[admin("2"), held("3")], &[]), (0, 0));
        assert_eq!(counts(&[admin("2"), held("2")], &[]), (0, 1));
        assert_eq!(counts(&[served(admin("2")), held("3")], &[]), (0, 1));
        assert_eq!(counts(&[held("3")], &[]), (0, 1));
        let master = ingress("master", "4", "/", json!({}));
        assert_eq!(counts(&[admin("2"), held("3"), master], &[]), (1, 1));
    }
}
