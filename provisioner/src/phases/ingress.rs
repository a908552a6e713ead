//! Another ingress controller takes over: it runs beside the first one until both answer alike, then the NodePorts lead to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use agent::facts::Facts;
use agent::layout;
use agent::protocol::{Answer, Request};
use anyhow::{Context as _, Result, bail};
use config::cluster::{Ingress, IngressController};

use super::{Phase, etcd, mutual_tls};
use crate::host::site::Site;
use crate::model::kube;
pub(crate) use crate::model::plan::action::IngressChange as Change;
use crate::model::plan::{Action, ClusterPart, Step, View};
use crate::model::render::Manifest;
use crate::model::render::ingress::{CLASS, LABEL, NAME, canary, controller, name};
use crate::model::stack::ingress::{ALL, image};
use crate::model::state::addons::{current, ingress_service};

/// How long both may take until they have heard of everything.
const PATIENCE: Duration = Duration::from_secs(30);

/// More paths than that are not compared.
const MOST_PATHS: usize = 500;

/// Who gets the requests while no API server answers: whose image hosts have.
#[must_use]
pub(crate) fn installed(facts: &BTreeMap<String, Facts>) -> Option<IngressController> {
    let path = |it| layout::program(image(it));
    let is_on = |it| {
        facts
            .values()
            .any(|host| host.files.contains_key(&path(it)))
    };
    ALL.into_iter().find(|it| is_on(*it))
}

/// Who gets the requests, asked now.
pub(crate) fn ask_current(site: &Site<'_>) -> Result<Option<IngressController>> {
    Ok(current(&site.kube().list(&ingress_service())?))
}

/// What comes before the NodePorts lead to another one, if they are going to.
pub(super) fn comparison(
    phase: Phase,
    view: &View<'_>,
    cluster: &ClusterPart,
    host: &str,
) -> Option<Step> {
    let to = *view.stack.ingress.first()?;
    let may_change = match view.cluster.ingress {
        Some(active) => active.is_some_and(|from| from != to),
        None => etcd::exists(view),
    };
    if !may_change || cluster.accepts_response_changes {
        return None;
    }
    let what = format!("compare the responses of {}", name(to));
    let reason = "traffic switches to it only if it responds like the current controller";
    let action = Action::Ingress(Change::Compare(to));
    Some(Step::new(phase, host, what, reason, action).alone())
}

/// Controllers that the cluster still has and the file does not want.
pub(super) fn removals(
    phase: Phase,
    view: &View<'_>,
    host: &str,
    is_installed: impl Fn(&Manifest) -> bool,
) -> Vec<Step> {
    let wanted = match view.spec.components.ingress {
        Ingress::Only(it) => vec![it],
        _ => view.stack.ingress.clone(),
    };
    let removal = |it| {
        let manifest = controller(it, view.spec, view.stack, "");
        if wanted.is_empty() || wanted.contains(&it) || !is_installed(&manifest) {
            return None;
        }
        let what = format!("remove {}", name(it));
        let action = Action::RemoveManifest(manifest);
        Some(
            Step::new(
                phase,
                host,
                what,
                "the cluster file selects another ingress controller",
                action,
            )
            .alone(),
        )
    };
    ALL.into_iter().filter_map(removal).collect()
}

/// Does what [`comparison`] found.
///
/// # Errors
/// If both answer differently, or no API server answers.
pub(crate) fn run(site: &Site<'_>, host: &str, change: &Change) -> Result<()> {
    match change {
        Change::Compare(to) => match ask_current(site)? {
            Some(from) if from != *to => compare(site, host, from, *to),
            _ => Ok(()),
        },
        Change::Advance(from, to) => mutual_tls::advance(site, host, *from, to),
        Change::Probe(workers) => mutual_tls::probe(site, host, workers),
    }
}

fn compare(
    site: &Site<'_>,
    host: &str,
    from: IngressController,
    to: IngressController,
) -> Result<()> {
    let asked = asked(&site.kube().list(&kube::ingresses())?);
    let wait = site.poll(host, "both controllers to respond alike", PATIENCE);
    let mut differences = wait.remaining(|| {
        let (first, second) = (pod(site, from)?, pod(site, to)?);
        let mut differences = Vec::new();
        for (name, path) in asked.iter().take(MOST_PATHS) {
            let answers = [first, second].map(|pod| answer(site, host, pod, name, path));
            if let [old, new] = &answers
                && old != new
            {
                differences.push(format!("{name}{path}: was {old}, now {new}"));
            }
        }
        Ok(differences)
    })?;
    if !differences.is_empty() {
        let count = differences.len();
        differences.truncate(20);
        bail!(
            "{} responds differently from {} to {count} requests, so traffic was not \
                 switched:\n    {}\n  The controllers ignore each other's annotations. Update \
                 the Ingress objects, or accept the differences: provisioner apply \
                 --accept-response-changes",
            name(to),
            name(from),
            differences.join("\n    ")
        );
    }
    Ok(())
}

/// Names and paths of everything that controllers serve. What is no plain path, such as a regular expression, is left out.
fn asked(ingresses: &[kube::Ingress]) -> BTreeSet<(String, String)> {
    let mut asked = BTreeSet::new();
    for ingress in ingresses {
        let class = ingress.spec.ingress_class_name.as_deref();
        if class.is_some_and(|it| it != CLASS) {
            continue;
        }
        for rule in &ingress.spec.rules {
            let host = rule.host.as_deref().unwrap_or("any.invalid");
            if host == canary::HOST {
                continue;
            }
            let host = host.replacen('*', "any", 1);
            for path in &rule.http.paths {
                let path = path.path.as_deref().unwrap_or("/");
                let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"/-_.~%".contains(&it);
                if path.starts_with('/') && path.bytes().all(is_plain) {
                    asked.insert((host.clone(), path.to_owned()));
                }
            }
        }
    }
    asked
}

/// The address of a pod that is ready.
fn pod(site: &Site<'_>, controller: IngressController) -> Result<SocketAddr> {
    let name = name(controller);
    let pods = site.kube().list(
        &kube::pods()
            .namespace(NAME)
            .label(&format!("{LABEL}={name}")),
    )?;
    let mut ready = pods.iter().filter(|it| it.is_ready);
    ready
        .find_map(|it| Some(SocketAddr::new(it.address?, it.http_port?)))
        .with_context(|| format!("no pod of {name} is ready"))
}

/// The status, and where it leads to. What keeps an answer from coming is one, too.
fn answer(site: &Site<'_>, host: &str, pod: SocketAddr, name: &str, path: &str) -> String {
    let ask = Request::Ask {
        url: format!("http://{pod}{path}"),
        host: name.to_owned(),
        server_name: None,
    };
    match site.call(host, ask) {
        Ok(Answer::Text(answer)) => answer,
        Ok(other) => format!("{other:?}"),
        Err(error) => format!("{error:#}"),
    }
}

#[cfg(test)]
mod tests {
    use agent::facts::FileFact;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn every_plain_path_of_the_class_is_asked_for_once() {
        let ingress = |class: Option<&str>, host: &str, paths: &[&str]| {
            let paths: Vec<Value> = paths.iter().map(|it| json!({"path": it})).collect();
            json!({"spec": {"ingressClassName": class, "rules": [{"host": host, "http": {"paths": paths}}]}})
        };
        let list = json!({"items": [
            ingress(Some("nginx"), "a.example.org", &["/", "/shop"]),
            ingress(None, "*.example.org", &["/", "/v[0-9]+"]),
            ingress(Some("nginx"), "a.example.org", &["/"]),
            ingress(Some("other"), "b.example.org", &["/"]),
        ]});
        let asked = asked(&kube::ingresses().parse(&list.to_string()).unwrap());
        let asked: Vec<_> = asked
            .iter()
            .map(|(host, path)| format!("{host}{path}"))
            .collect();
        assert_eq!(
            asked,
            ["a.example.org/", "a.example.org/shop", "any.example.org/"]
        );
    }

    #[test]
    fn images_tell_it_while_no_api_server_answers() {
        let host = |controller: Option<IngressController>| {
            let image =
                controller.map(|it| (layout::program(image(it)), FileFact::Link(String::new())));
            Facts {
                files: image.into_iter().collect(),
                ..Facts::default()
            }
        };
        for controller in ALL.map(Some).into_iter().chain([None]) {
            let hosts = [("m1", host(None)), ("w1", host(controller))];
            let hosts = hosts.map(|(name, facts)| (name.to_owned(), facts));
            assert_eq!(installed(&hosts.into()), controller);
        }
    }

    #[test]
    fn the_selector_tells_who_gets_the_requests() {
        let selecting = |name: &str| {
            current(&[
                serde_json::from_value(json!({"spec": {"selector": {LABEL: name}}})).unwrap(),
            ])
        };
        assert_eq!(selecting("nginx-ingress"), Some(IngressController::F5));
        assert_eq!(
            selecting("ingress-nginx"),
            Some(IngressController::IngressNginx)
        );
        assert_eq!([selecting("other"), current(&[])], [None, None]);
    }
}
