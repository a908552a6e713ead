//! Which Ingresses must be closed. Pure. The admission policy `ingress-protection` has the same rule in CEL.

use std::collections::BTreeMap;

use serde_json::Value;

use super::placeholders::is_placeholder;
use super::verdicts::{Verdicts, created, has_address};
use crate::kube_api::text;

/// The class of Ingress objects that the controllers serve.
pub const CLASS: &str = "nginx";
/// The annotation that makes the patched template deny all requests. Its value is the reason.
pub const CLOSED: &str = "gatehouse/closed";
/// Makes an Ingress the `master` of a host, or a `minion` that adds paths to it.
pub const MERGEABLE: &str = "nginx.org/mergeable-ingress-type";
/// With any prefix, the one protection for which the range of all addresses means something.
pub const DENY_LIST: &str = "denylist-source-range";
/// The annotations that keep clients out.
pub const PROTECTIONS: [&str; 4] = [
    "nginx.ingress.kubernetes.io/allowlist-source-range",
    "nginx.ingress.kubernetes.io/whitelist-source-range",
    "nginx.ingress.kubernetes.io/denylist-source-range",
    "nginx.org/basic-auth-secret",
];
/// An annotation with one of these values protects nothing.
pub const OFF: [&str; 5] = ["", "0", "false", "off", "0.0.0.0/0,::/0"];

/// Whether an annotation switches something on.
#[must_use]
pub fn is_active(name: &str, value: &str) -> bool {
    !OFF.contains(&value) || (name.ends_with(DENY_LIST) && !value.is_empty())
}

/// One host of an Ingress.
struct Claim<'a> {
    index: usize,
    ingress: &'a Value,
    rule: &'a Value,
}

/// The Ingresses whose annotation is wrong, each with the reason to close it, or `None` to open it.
pub(super) fn changes<'a>(
    ingresses: &'a [Value],
    verdicts: &Verdicts<'_>,
) -> Vec<(&'a Value, Option<String>)> {
    // An Ingress reaches only its own namespace's Services, so one in another namespace exposes nothing.
    let mut hosts: BTreeMap<[&str; 2], Vec<Claim<'_>>> = BTreeMap::new();
    for (index, ingress) in ingresses.iter().enumerate().filter(|it| is_ours(it.1)) {
        for rule in items(&ingress["spec"]["rules"]) {
            let key = [text(&ingress["metadata"]["namespace"]), text(&rule["host"])];
            hosts.entry(key).or_default().push(Claim {
                index,
                ingress,
                rule,
            });
        }
    }
    let mut reasons = vec![None; ingresses.len()];
    for (&[_, host], claims) in &hosts {
        for protected in claims
            .iter()
            .filter(|it| protections(it.ingress).next().is_some())
        {
            for exposing in claims.iter().filter(|it| it.bypasses(protected)) {
                let other = text(&protected.ingress["metadata"]["name"]);
                reasons[exposing.index].get_or_insert_with(|| format!(
                    "it would serve the host \"{host}\" without the password or allow list of the Ingress {other}: delete one of them, and use {MERGEABLE}"
                ));
            }
            if !verdicts.is_rejected(protected.ingress) {
                continue;
            }
            for exposing in claims.iter().filter(|it| it.takes_over(protected)) {
                let other = text(&protected.ingress["metadata"]["name"]);
                reasons[exposing.index].get_or_insert_with(|| format!(
                    "it would serve the paths of the rejected Ingress {other} without its password or allow list: correct or delete {other}"
                ));
            }
        }
        if claims
            .iter()
            .any(|it| protections(it.ingress).next().is_some())
        {
            for claim in claims {
                if let Some(reason) = invalid_file(claim.ingress, claims, verdicts) {
                    reasons[claim.index] = Some(reason);
                }
            }
        }
    }
    let is_wrong = |(ingress, reason): &(&Value, Option<String>)| {
        !is_placeholder(ingress)
            && annotation(ingress, CLOSED) != reason.as_deref().unwrap_or_default()
    };
    ingresses.iter().zip(reasons).filter(is_wrong).collect()
}

/// NGINX keeps the previous version of a file that it rejects, which may lack the protection, or has none. The file of a closed
/// Ingress has only its hosts, so it is accepted. The revision keeps it closed until one of the host's Ingresses changes.
fn invalid_file(ingress: &Value, claims: &[Claim<'_>], verdicts: &Verdicts<'_>) -> Option<String> {
    let closed = annotation(ingress, CLOSED);
    if closed.is_empty() && !verdicts.has_invalid_file(ingress) {
        return None;
    }
    let mut source = String::new();
    for Claim { ingress, .. } in claims {
        let mut annotations = ingress["metadata"]["annotations"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        annotations.remove(CLOSED);
        source += &serde_json::json!([ingress["spec"], annotations]).to_string();
    }
    let revision = &crate::sha256::of(source)[..8];
    let reason = format!(
        "NGINX rejects revision {revision} of its configuration, so a password or an allow list would not apply: see its events, and correct it or its minions"
    );
    (closed.is_empty() || closed == reason).then_some(reason)
}

impl Claim<'_> {
    fn bypasses(&self, protected: &Self) -> bool {
        // The controller breaks a tie by UID, so either may win.
        self.competes_with(protected)
            && created(self.ingress) <= created(protected.ingress)
            && self.lacks_protection_of(protected)
    }

    /// Whether it passes the requests for a rejected Ingress to the same Service. A master stands for any path of its minions.
    fn takes_over(&self, rejected: &Self) -> bool {
        let has_regex = [self, rejected]
            .iter()
            .any(|it| !annotation(it.ingress, "nginx.org/path-regex").is_empty());
        let covers = |own: &Value, other: &Value| {
            own["backend"]["service"]["name"] == other["backend"]["service"]["name"]
                && (has_regex || text(&other["path"]).starts_with(text(&own["path"])))
        };
        let overlaps = |own| {
            rejected.entries().next().is_none()
                || rejected.entries().any(|other| covers(own, other))
        };
        has_address(self.ingress)
            && self.lacks_protection_of(rejected)
            && self.entries().any(overlaps)
    }

    fn lacks_protection_of(&self, other: &Self) -> bool {
        protections(other.ingress).any(|(name, value)| annotation(self.ingress, name) != value)
    }

    fn competes_with(&self, other: &Self) -> bool {
        match [self, other].map(|it| annotation(it.ingress, MERGEABLE)) {
            ["master", "minion"] | ["minion", "master"] => false,
            ["minion", "minion"] => self.paths().any(|path| other.paths().any(|it| it == path)),
            _ => true,
        }
    }

    fn paths(&self) -> impl Iterator<Item = &Value> {
        self.entries().map(|it| &it["path"])
    }

    fn entries(&self) -> impl Iterator<Item = &Value> {
        items(&self.rule["http"]["paths"])
    }
}

pub(super) fn protections(ingress: &Value) -> impl Iterator<Item = (&str, &str)> {
    let values = PROTECTIONS
        .into_iter()
        .map(|name| (name, annotation(ingress, name)));
    values.filter(|&(name, value)| is_active(name, value))
}

pub(super) fn is_ours(ingress: &Value) -> bool {
    match annotation(ingress, "kubernetes.io/ingress.class") {
        "" => ingress["spec"]["ingressClassName"] == CLASS,
        class => class == CLASS,
    }
}

fn annotation<'a>(ingress: &'a Value, name: &str) -> &'a str {
    text(&ingress["metadata"]["annotations"][name])
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    const ALLOW: &str = PROTECTIONS[0];

    pub(crate) fn ingress(name: &str, created: &str, path: &str, annotations: Value) -> Value {
        let rule = json!({"host": "login.example", "http": {"paths": [{"path": path}]}});
        let mut metadata =
            json!({"namespace": "shop", "name": name, "uid": name, "creationTimestamp": created});
        metadata["annotations"] = annotations;
        json!({"metadata": metadata, "spec": {"ingressClassName": CLASS, "rules": [rule]}})
    }

    pub(crate) fn served(mut ingress: Value) -> Value {
        ingress["status"] = json!({"loadBalancer": {"ingress": [{"hostname": "a"}]}});
        ingress
    }

    pub(crate) fn event(uid: &str, version: u32, reason: &str, message: &str) -> Value {
        let severity = if reason == "AddedOrUpdated" {
            "Normal"
        } else {
            "Warning"
        };
        json!({"metadata": {"resourceVersion": version.to_string()}, "involvedObject": {"uid": uid}, "type": severity, "reason": reason, "message": message})
    }

    fn changes<'a>(ingresses: &'a [Value], events: &[Value]) -> Vec<(&'a Value, Option<String>)> {
        super::changes(ingresses, &Verdicts::new(events, "5"))
    }

    fn closed(ingresses: &[Value]) -> Vec<&str> {
        let closing = changes(ingresses, &[])
            .into_iter()
            .filter(|it| it.1.is_some());
        closing.map(|it| text(&it.0["metadata"]["name"])).collect()
    }

    #[test]
    fn an_ingress_that_may_displace_a_protection_is_closed_in_any_order() {
        for name in PROTECTIONS {
            for (created, expected) in [("1", vec!["login"]), ("2", vec!["login"]), ("3", vec![])] {
                let mut pair = [
                    ingress("login", created, "/", json!({})),
                    ingress("admin", "2", "/admin", json!({name: "a"})),
                ];
                assert_eq!(closed(&pair), expected);
                pair.reverse();
                assert_eq!(closed(&pair), expected);
            }
        }
        let nobody = ingress(
            "admin",
            "2",
            "/admin",
            json!({PROTECTIONS[2]: "0.0.0.0/0,::/0"}),
        );
        assert_eq!(
            closed(&[ingress("login", "1", "/", json!({})), nobody]),
            ["login"]
        );
    }

    #[test]
    fn ingresses_that_lose_no_protection_stay_open() {
        let admin = ingress(
            "admin",
            "2",
            "/admin",
            json!({ALLOW: "a", MERGEABLE: "minion"}),
        );
        let plain = ingress("login", "1", "/", json!({}));
        let changed = |pointer, value: &str| {
            let mut copy = plain.clone();
            *copy.pointer_mut(pointer).unwrap() = value.into();
            copy
        };
        for other in [
            changed("/metadata/namespace", "blog"),
            changed("/spec/ingressClassName", "traefik"),
            changed("/spec/rules/0/host", "blog.example"),
            ingress("renamed", "1", "/admin", json!({ALLOW: "a"})),
            ingress("master", "1", "/", json!({MERGEABLE: "master"})),
            ingress("minion", "1", "/", json!({MERGEABLE: "minion"})),
        ] {
            assert!(
                closed(&[other.clone(), admin.clone()]).is_empty(),
                "{other}"
            );
        }
        let everybody = ingress("admin", "2", "/admin", json!({ALLOW: "0.0.0.0/0,::/0"}));
        assert!(closed(&[plain, everybody]).is_empty());
        let same_path = ingress("minion", "1", "/admin", json!({MERGEABLE: "minion"}));
        assert_eq!(closed(&[same_path, admin]), ["minion"]);
    }

    #[test]
    fn a_closed_ingress_is_left_alone_and_opens_when_the_other_is_gone() {
        let mut pair = [
            ingress("login", "1", "/", json!({})),
            ingress("admin", "1", "/admin", json!({ALLOW: "a"})),
        ];
        pair[0]["metadata"]["annotations"][CLOSED] = json!(changes(&pair, &[])[0].1);
        assert_eq!(changes(&pair, &[]), []);
        assert_eq!(changes(&pair[..1], &[]), [(&pair[0], None)]);
    }

    #[test]
    fn what_takes_over_the_paths_of_a_rejected_ingress_is_closed() {
        let with = |mut ingress: Value, pointer, value: &str| {
            *ingress.pointer_mut(pointer).unwrap() = value.into();
            ingress
        };
        let admin = ingress(
            "admin",
            "2",
            "/admin",
            json!({ALLOW: "a", MERGEABLE: "minion"}),
        );
        let open = served(ingress("login", "3", "/", json!({MERGEABLE: "minion"})));
        assert_eq!(closed(&[open.clone(), admin.clone()]), ["login"]);
        let mut other_service = open.clone();
        other_service["spec"]["rules"][0]["http"]["paths"][0]["backend"] =
            json!({"service": {"name": "blog"}});
        for pair in [
            [open.clone(), served(admin.clone())],
            [
                open.clone(),
                with(admin.clone(), "/metadata/creationTimestamp", "6"),
            ],
            [
                with(open.clone(), "/spec/rules/0/http/paths/0/path", "/api"),
                admin.clone(),
            ],
            [other_service, admin.clone()],
        ] {
            assert!(closed(&pair).is_empty(), "{pair:?}");
        }
    }

    #[test]
    fn a_protected_host_that_nginx_rejects_is_closed_until_it_changes() {
        let error = |uid, file| {
            event(
                uid,
                1,
                "AddedOrUpdatedWithError",
                &format!("error validating Ingress config {file}: bad"),
            )
        };
        let events = [
            error("master", "shop-master"),
            error("admin", "shop-master"),
        ];
        let mut pair = [
            served(ingress("master", "1", "/", json!({MERGEABLE: "master"}))),
            served(ingress(
                "admin",
                "2",
                "/(",
                json!({ALLOW: "a", MERGEABLE: "minion"}),
            )),
        ];
        assert_eq!(changes(&pair[..1], &events), [], "nothing is protected");
        assert_eq!(changes(&pair, &[error("master", "shop-other")]), []);
        let [(ingress, Some(reason))] = &changes(&pair, &events)[..] else {
            panic!()
        };
        assert_eq!(*ingress, &pair[0]);
        pair[0]["metadata"]["annotations"][CLOSED] = json!(reason.clone());
        assert_eq!(changes(&pair, &[]), []);
        pair[1]["spec"]["rules"][0]["http"]["paths"][0]["path"] = "/admin".into();
        assert_eq!(changes(&pair, &events), [(&pair[0], None)]);
    }
}
