//! Which Ingress objects the controller accepts, and how it reports that: by their address, and F5's also by events.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use harness::cluster::watch::{Api, Objects};
use hyper::Method;
use serde_json::{Value, json};

use crate::flags::Flags;

/// An Ingress of the controller's class, and why it is rejected if it is.
pub(crate) type Verdict<'a> = (&'a Value, Option<&'static str>);

/// Oldest first. ingress-nginx merges the rules of one host; F5's controller gives a host to the oldest Ingress.
pub(crate) fn of<'a>(flags: &Flags, ingresses: &'a Objects) -> Vec<Verdict<'a>> {
    let mut ours: Vec<&Value> = ingresses.values().filter(|it| is_ours(flags, it)).collect();
    ours.sort_by_key(|it| it["metadata"]["creationTimestamp"].as_str());
    let mut taken = BTreeSet::new();
    let judge = |ingress: &'a Value| {
        let rules = ingress["spec"]["rules"].as_array().into_iter().flatten();
        let hosts: Vec<&str> = rules
            .map(|it| it["host"].as_str().unwrap_or_default())
            .collect();
        let rejection = if !flags.is_f5 {
            None
        } else if hosts.is_empty() || hosts.contains(&"") && !flags.allows_empty_host {
            Some("a rule with a host is required")
        } else if hosts.iter().all(|it| taken.contains(it)) {
            Some("its hosts are taken")
        } else {
            taken.extend(hosts);
            None
        };
        (ingress, rejection)
    };
    ours.into_iter().map(judge).collect()
}

/// By its class, in the field or in the annotation that was there before it.
fn is_ours(flags: &Flags, ingress: &Value) -> bool {
    let annotation = &ingress["metadata"]["annotations"]["kubernetes.io/ingress.class"];
    let class = ingress["spec"]["ingressClassName"]
        .as_str()
        .or(annotation.as_str());
    class.map_or(flags.without_class, |it| it == flags.ingress_class)
}

/// Remembers what was reported, by the Ingress's UID.
#[derive(Default)]
pub(crate) struct Reporter(BTreeMap<String, Option<&'static str>>);

impl Reporter {
    /// Writes what has changed. `address` is what accepted Ingresses get, if the controller reports any.
    pub(crate) async fn report(
        &mut self,
        api: &Api,
        flags: &Flags,
        address: Option<&str>,
        (ingress, rejection): Verdict<'_>,
    ) -> Result<()> {
        let metadata = &ingress["metadata"];
        let [namespace, name, uid] =
            ["namespace", "name", "uid"].map(|it| metadata[it].as_str().unwrap_or_default());
        if flags.is_f5 && self.0.insert(uid.to_owned(), rejection) != Some(rejection) {
            let event = json!({
                "metadata": {"generateName": format!("{name}-")},
                "source": {"component": "nginx-ingress-controller"},
                "involvedObject": {"kind": "Ingress", "namespace": namespace, "name": name, "uid": uid},
                "type": if rejection.is_some() { "Warning" } else { "Normal" },
                "reason": if rejection.is_some() { "Rejected" } else { "AddedOrUpdated" },
                "message": rejection,
            });
            api.send(
                Method::POST,
                &format!("/api/v1/namespaces/{namespace}/events"),
                &event,
            )
            .await?;
        }
        let wanted = address
            .filter(|_| rejection.is_none())
            .map(|it| json!([{"hostname": it}]));
        let wanted = wanted.unwrap_or_default();
        if address.is_some() && ingress["status"]["loadBalancer"]["ingress"] != wanted {
            let mut updated = ingress.clone();
            updated["status"]["loadBalancer"]["ingress"] = wanted;
            let path = format!(
                "/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses/{name}/status"
            );
            api.send(Method::PUT, &path, &updated).await?;
        }
        Ok(())
    }
}
