//! Which Ingresses must be closed. Pure. The admission policy `ingress-protection` has the same rule in CEL.

use std::collections::BTreeMap;

use super::objects::{Ingress, IngressPath, IngressRule};
use super::placeholders::is_placeholder;
use super::verdicts::Verdicts;
use crate::kube_api::ObjectMeta;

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
    ingress: &'a Ingress,
    rule: &'a IngressRule,
}

/// The Ingresses whose annotation is wrong, each with the reason to close it, or `None` to open it.
pub(super) fn changes<'a>(
    ingresses: &'a [Ingress],
    verdicts: &Verdicts<'_>,
) -> Vec<(&'a Ingress, Option<String>)> {
    // An Ingress reaches only its own namespace's Services, so one in another namespace exposes nothing.
    let mut hosts: BTreeMap<[&str; 2], Vec<Claim<'_>>> = BTreeMap::new();
    for (index, ingress) in ingresses.iter().enumerate().filter(|it| is_ours(it.1)) {
        for rule in &ingress.spec.rules {
            let key = [
                ingress.metadata.namespace.as_str(),
                rule.host.as_deref().unwrap_or_default(),
            ];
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
            .filter(|claim| is_protected(&claim.ingress.metadata))
        {
            for exposing in claims.iter().filter(|it| it.bypasses(protected)) {
                let other = &protected.ingress.metadata.name;
                reasons[exposing.index].get_or_insert_with(|| format!(
                    "it would serve the host \"{host}\" without the password or allow list of the Ingress {other}: delete one of them, and use {MERGEABLE}"
                ));
            }
            if !verdicts.is_rejected(protected.ingress) {
                continue;
            }
            for exposing in claims.iter().filter(|it| it.takes_over(protected)) {
                let other = &protected.ingress.metadata.name;
                reasons[exposing.index].get_or_insert_with(|| format!(
                    "it would serve the paths of the rejected Ingress {other} without its password or allow list: correct or delete {other}"
                ));
            }
        }
        if claims
            .iter()
            .any(|claim| is_protected(&claim.ingress.metadata))
        {
            for claim in claims {
                if let Some(reason) = invalid_file(claim.ingress, claims, verdicts) {
                    reasons[claim.index] = Some(reason);
                }
            }
        }
    }
    let is_wrong = |(ingress, reason): &(&Ingress, Option<String>)| {
        !is_placeholder(ingress)
            && ingress.metadata.annotation(CLOSED) != reason.as_deref().unwrap_or_default()
    };
    ingresses.iter().zip(reasons).filter(is_wrong).collect()
}

/// NGINX keeps the previous version of a file that it rejects, which may lack the protection, or has none. The file of a closed
/// Ingress has only its hosts, so it is accepted. The revision keeps it closed until one of the host's Ingresses changes.
fn invalid_file(
    ingress: &Ingress,
    claims: &[Claim<'_>],
    verdicts: &Verdicts<'_>,
) -> Option<String> {
    let closed = ingress.metadata.annotation(CLOSED);
    if closed.is_empty() && !verdicts.has_invalid_file(ingress) {
        return None;
    }
    let mut source = String::new();
    for Claim { ingress, .. } in claims {
        let mut annotations = ingress.metadata.annotations.clone();
        annotations.remove(CLOSED);
        source += &serde_json::json!([ingress.complete_spec, annotations]).to_string();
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
            && self.ingress.created() <= protected.ingress.created()
            && self.lacks_protection_of(protected)
    }

    /// Whether it passes the requests for a rejected Ingress to the same Service. A master stands for any path of its minions.
    fn takes_over(&self, rejected: &Self) -> bool {
        let has_regex = [self, rejected].iter().any(|it| {
            !it.ingress
                .metadata
                .annotation("nginx.org/path-regex")
                .is_empty()
        });
        let covers = |own: &IngressPath, other: &IngressPath| {
            own.backend.service == other.backend.service
                && (has_regex || other.path.starts_with(&own.path))
        };
        let overlaps = |own| {
            rejected.entries().next().is_none()
                || rejected.entries().any(|other| covers(own, other))
        };
        self.ingress.has_address()
            && self.lacks_protection_of(rejected)
            && self.entries().any(overlaps)
    }

    fn lacks_protection_of(&self, other: &Self) -> bool {
        protections(&other.ingress.metadata)
            .any(|(name, value)| self.ingress.metadata.annotation(name) != value)
    }

    fn competes_with(&self, other: &Self) -> bool {
        match [self, other].map(|it| it.ingress.metadata.annotation(MERGEABLE)) {
            ["master", "minion"] | ["minion", "master"] => false,
            ["minion", "minion"] => self.paths().any(|path| other.paths().any(|it| it == path)),
            _ => true,
        }
    }

    fn paths(&self) -> impl Iterator<Item = &str> {
        self.entries().map(|entry| entry.path.as_str())
    }

    fn entries(&self) -> impl Iterator<Item = &IngressPath> {
        self.rule.http.paths.iter()
    }
}

/// Whether the Ingress with this metadata has a password, an allow list or a deny list.
pub(super) fn is_protected(metadata: &ObjectMeta) -> bool {
    protections(metadata).next().is_some()
}

fn protections(metadata: &ObjectMeta) -> impl Iterator<Item = (&str, &str)> {
    let values = PROTECTIONS
        .into_iter()
        .map(|name| (name, metadata.annotation(name)));
    values.filter(|&(name, value)| is_active(name, value))
}

pub(super) fn is_ours(ingress: &Ingress) -> bool {
    match ingress.metadata.annotation("kubernetes.io/ingress.class") {
        "" => ingress.spec.ingress_class_name == CLASS,
        class => class == CLASS,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::kube_api::scripted::decoded;

    const ALLOW: &str = PROTECTIONS[0];

    pub(crate) fn ingress(name: &str, created: &str, path: &str, annotations: Value) -> Value {
        let rule = json!({"host": "login.example", "http": {"paths": [{"path": path, "backend": {"service": {"name": "shop"}}}]}});
        let mut metadata = json!({"namespace": "shop", "name": name, "uid": name, "resourceVersion": "1", "creationTimestamp": created});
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
        let typed = decoded(ingresses);
        let json_of = |ingress: &Ingress| {
            ingresses
                .iter()
                .find(|json| json["metadata"]["uid"] == ingress.metadata.uid)
                .unwrap()
        };
        let changes = super::changes(&typed, &Verdicts::new(&decoded(events), "5"));
        changes
            .into_iter()
            .map(|(ingress, reason)| (json_of(ingress), reason))
            .collect()
    }

    fn closed(ingresses: &[Value]) -> Vec<&str> {
        let closing = changes(ingresses, &[])
            .into_iter()
            .filter(|it| it.1.is_some());
        closing
            .map(|(json, _)| json["metadata"]["name"].as_str().unwrap())
            .collect()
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
