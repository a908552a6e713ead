//! Whether the route registry has the routes that the cluster's hosts should announce.

use std::time::Duration;

use anyhow::Result;
use config::cluster::{ClusterSpec, Ingress};
use registry_client::types::{Instance, Route};

use crate::host::edge::Edge;
use crate::host::site::Site;
use crate::model::problem::{Code, Owner, Problem};
use crate::model::render::registrar;
use crate::model::target::{Remedy, Target};
use crate::phases::registry;

/// How long a registrar that has just started may take to check its endpoint and announce it.
const GRACE: Duration = Duration::from_secs(12);

/// One problem for each route that a host does not announce, or announces with other settings than `edge` has.
/// `ingress` owns those of the ingress's route.
///
/// # Errors
/// If the registry does not answer.
pub(crate) fn problems(site: &Site<'_>, edge: &Edge, ingress: Owner) -> Result<Vec<Problem>> {
    let (spec, target) = (site.spec, &site.environment.target);
    site.poll(&spec.name, "the hosts to announce their routes", GRACE)
        .remaining(|| {
            let mut problems = missing(
                spec,
                &registry::instances(edge, &spec.name)?,
                target,
                ingress,
            );
            let routes = edge.ask(async |client| client.routes(Some(&spec.name)).await)?;
            problems.extend(outdated(spec, &routes, target));
            Ok(problems)
        })
}

/// Waits until a kubeconfig works through the routers. A new registrar whose first check fails announces some seconds later.
/// A route that stays missing is left to `status`, because the cluster itself is installed.
pub(crate) fn wait_for_api(site: &Site<'_>, edge: &Edge) {
    let (tenant, route) = (&site.spec.name, registrar::api_name(site.spec));
    let waited = site.poll(tenant, "the API's route", GRACE).remaining(|| {
        let instances = registry::instances(edge, tenant)?;
        let is_announced = instances.iter().any(|it| it.hosts.contains(&route));
        Ok(Vec::from_iter(
            (!is_announced).then_some("no master announces it"),
        ))
    });
    if waited.is_ok_and(|obstacles| !obstacles.is_empty()) {
        let unit = registrar::UNIT;
        site.environment.notice(&format!(
            "No master announces {route} yet; see `journalctl -u {unit}` there."
        ));
    }
}

fn missing(
    spec: &ClusterSpec,
    instances: &[Instance],
    target: &Target,
    ingress: Owner,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (role, host) in spec.hosts() {
        let api = role
            .is_master()
            .then(|| (registrar::api_name(spec), Owner::Operator));
        let apps = (role.is_worker() && spec.components.ingress != Ingress::Off)
            .then(|| (registrar::apps_pattern(spec), ingress));
        let announced = instances.iter().find(|it| it.instance == host.name);
        for (route, owner) in api.into_iter().chain(apps) {
            if !announced.is_some_and(|it| it.hosts.contains(&route)) {
                let (name, unit) = (&host.name, registrar::UNIT);
                let what =
                    format!("{name} does not announce {route} (see `journalctl -u {unit}` there)");
                problems.push(
                    Code::Route
                        .at("routes", false, what)
                        .owned_by(owner)
                        .with_remedy(target, Remedy::Apply),
                );
            }
        }
    }
    problems
}

/// Finds registrars that announce a route with other settings than the file's, such as without its allow list.
fn outdated(spec: &ClusterSpec, routes: &[Route], target: &Target) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (field, rule, wanted) in [
        ("api", registrar::api_name(spec), &spec.edge.api),
        ("apps", registrar::apps_pattern(spec), &spec.edge.apps),
    ] {
        let sources = routes
            .iter()
            .filter(|it| it.host == rule)
            .flat_map(|it| &it.sources);
        let ours = sources.filter(|it| spec.hosts().any(|(_, host)| host.name == it.source));
        for source in
            ours.filter(|it| it.passthrough != wanted.passthrough || it.policy != wanted.policy)
        {
            let what = format!(
                "{} announces {rule} with other settings than `edge.{field}`",
                source.source
            );
            problems.push(
                Code::Route
                    .at("routes", false, what)
                    .with_remedy(target, Remedy::Apply),
            );
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use config::route::RoutePolicy;

    use super::*;
    use crate::model::plan::tests::spec;

    #[test]
    fn every_host_must_announce_the_route_of_its_role() {
        let instance = |name: &str, route: &str| Instance {
            tenant: "acme".to_owned(),
            instance: name.to_owned(),
            ttl: 60,
            hosts: vec![route.to_owned()],
            credential: String::new(),
        };
        let instances = [
            instance("h1", "api-acme.k8s.example.org"),
            instance("h11", "*-apps-acme.k8s.example.org"),
        ];
        assert!(
            missing(
                &spec(&[1], &[11]),
                &instances,
                &Target::Cluster,
                Owner::Tenant
            )
            .is_empty()
        );
        let problems = missing(
            &spec(&[1], &[11, 12]),
            &instances[1..],
            &Target::Cluster,
            Owner::Tenant,
        );
        assert_eq!(
            Vec::from_iter(problems.iter().map(|it| it.owner)),
            [Owner::Operator, Owner::Tenant]
        );
        assert!(
            problems[0]
                .what
                .starts_with("h1 does not announce api-acme."),
            "{problems:?}"
        );
    }

    #[test]
    fn a_route_must_have_the_settings_of_the_edge_section() {
        let source =
            |name: &str| serde_json::json!({"source": name, "endpoints": [], "protocol": "http1"});
        let route = serde_json::json!({
            "host": "api-acme.k8s.example.org", "tenant": "acme", "endpoints": [], "protocol": "http1",
            "shared": false, "revision": 1, "sources": [source("h1"), source("@api")],
        });
        let mut routes: [Route; 1] = [serde_json::from_value(route).unwrap()];
        let mut spec = spec(&[1], &[11]);
        assert!(outdated(&spec, &routes, &Target::Cluster).is_empty());
        spec.edge.api.policy = RoutePolicy::allowing(&["192.0.2.0/24".parse().unwrap()]);
        assert_eq!(outdated(&spec, &routes, &Target::Cluster).len(), 1);
        routes[0].sources[0].policy = spec.edge.api.policy.clone();
        assert!(outdated(&spec, &routes, &Target::Cluster).is_empty());
        spec.edge.api.passthrough = true;
        assert_eq!(outdated(&spec, &routes, &Target::Cluster).len(), 1);
    }
}
