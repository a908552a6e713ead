//! Which Ingresses must be closed. Pure. The admission policy `ingress-protection` has the same rule in CEL.

use std::collections::BTreeMap;

use serde_json::Value;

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
pub(super) fn changes(ingresses: &[Value]) -> Vec<(&Value, Option<String>)> {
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
    for ([_, host], claims) in &hosts {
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
        }
    }
    let is_wrong = |(ingress, reason): &(&Value, Option<String>)| {
        annotation(ingress, CLOSED) != reason.as_deref().unwrap_or_default()
    };
    ingresses.iter().zip(reasons).filter(is_wrong).collect()
}

impl Claim<'_> {
    fn bypasses(&self, protected: &Self) -> bool {
        let created = |it: &Self| {
            it.ingress["metadata"]["creationTimestamp"]
                .as_str()
                .map(str::to_owned)
        };
        // The controller breaks a tie by UID, so either may win.
        self.competes_with(protected)
            && created(self) <= created(protected)
            && protections(protected.ingress)
                .any(|(name, value)| annotation(self.ingress, name) != value)
    }

    fn competes_with(&self, other: &Self) -> bool {
        match [self, other].map(|it| annotation(it.ingress, MERGEABLE)) {
            ["master", "minion"] | ["minion", "master"] => false,
            ["minion", "minion"] => self.paths().any(|path| other.paths().any(|it| it == path)),
            _ => true,
        }
    }

    fn paths(&self) -> impl Iterator<Item = &Value> {
        items(&self.rule["http"]["paths"]).map(|it| &it["path"])
    }
}

fn protections(ingress: &Value) -> impl Iterator<Item = (&str, &str)> {
    let values = PROTECTIONS
        .into_iter()
        .map(|name| (name, annotation(ingress, name)));
    values.filter(|&(name, value)| is_active(name, value))
}

fn is_ours(ingress: &Value) -> bool {
    match annotation(ingress, "kubernetes.io/ingress.class") {
        "" => ingress["spec"]["ingressClassName"] == CLASS,
        class => class == CLASS,
    }
}

fn annotation<'a>(ingress: &'a Value, name: &str) -> &'a str {
    text(&ingress["metadata"]["annotations"][name])
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ALLOW: &str = PROTECTIONS[0];

    fn ingress(name: &str, created: &str, path: &str, annotations: Value) -> Value {
        let rule = json!({"host": "login.example", "http": {"paths": [{"path": path}]}});
        let mut metadata = json!({"namespace": "shop", "name": name, "creationTimestamp": created});
        metadata["annotations"] = annotations;
        json!({"metadata": metadata, "spec": {"ingressClassName": CLASS, "rules": [rule]}})
    }

    fn closed(ingresses: &[Value]) -> Vec<&str> {
        let closing = changes(ingresses).into_iter().filter(|it| it.1.is_some());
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
        pair[0]["metadata"]["annotations"][CLOSED] = json!(changes(&pair)[0].1);
        assert_eq!(changes(&pair), []);
        assert_eq!(changes(&pair[..1]), [(&pair[0], None)]);
    }
}
