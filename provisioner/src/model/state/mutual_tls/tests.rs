use std::net::SocketAddr;
use std::path::Path;

use Stage::{Announced, Enforced, Listening, Off};
use agent::facts::{CommandFact, UnitFact};
use proptest::prelude::*;

use super::*;

const STAGES: [Stage; 4] = [Off, Listening, Announced, Enforced];

fn spec(edge: &str) -> ClusterSpec {
    let single = include_str!("../../../../../config/examples/cluster-single.yaml");
    let text = format!(
        "{single}registry: {{addresses: ['https://edge'], credentials: {{token: t}}}}\nedge: {{{edge}}}\n"
    );
    ClusterSpec::parse(&text, Path::new("/cluster.yaml")).unwrap()
}

fn ready(routes: &[(&str, u16, bool)]) -> Router {
    let routes = routes
        .iter()
        .map(|&(host, port, client_certificate)| EndpointRoute {
            host: host.to_owned(),
            endpoint: SocketAddr::from(([10, 0, 7, 1], port)),
            client_certificate,
        });
    Router::Ready {
        ca: "new".to_owned(),
        routes: routes.collect(),
    }
}

/// For a cluster that serves, unless `recorded` is `None`.
fn decide(spec: &ClusterSpec, recorded: Option<Stage>, routers: &[Router]) -> Decision {
    let mut facts = Facts::default();
    if let Some(stage) = recorded {
        let stdout = serde_json::json!({"stage": stage, "router_ca": "old"}).to_string();
        facts.commands.insert(
            QUERY.to_owned(),
            CommandFact {
                status: Some(0),
                stdout,
                stderr: String::new(),
            },
        );
        facts
            .units
            .insert(registrar::UNIT.to_owned(), UnitFact::default());
    }
    let facts = [(spec.masters[0].name.clone(), facts)].into();
    let routers = routers
        .iter()
        .map(|it| ("https://edge".to_owned(), it.clone()));
    Decision::new(spec, &facts, Routers(routers.collect()))
}

#[test]
fn a_new_cluster_enforces_at_once_if_every_router_is_known_to_be_ready() {
    let unknown = || Router::Unknown("down".to_owned());
    for (edge, listed, routers, stage) in [
        ("", 1, vec![ready(&[])], Enforced),
        ("", 2, vec![ready(&[])], Off),
        ("", 2, vec![ready(&[]), unknown()], Off),
        ("mutual_tls: true", 3, vec![ready(&[]), unknown()], Enforced),
        ("mutual_tls: true", 1, vec![unknown()], Off),
    ] {
        let mut spec = spec(edge);
        spec.routers = vec![spec.routers[0].clone(); listed];
        let decision = decide(&spec, None, &routers);
        assert_eq!(
            (decision.now.stage, decision.next),
            (stage, None),
            "{decision:?}"
        );
        assert_eq!(decision.obstacle.is_some(), stage == Off);
    }
}

#[test]
fn unreachable_routers_never_downgrade_a_cluster() {
    for stage in [Listening, Announced, Enforced] {
        let router = Router::Unknown("down".to_owned());
        let Decision { now, next, .. } = decide(&spec(""), Some(stage), &[router]);
        assert_eq!((now.stage, &*now.router_ca, next), (stage, "old", None));
    }
}

#[test]
fn masters_without_a_record_keep_what_the_workers_announce() {
    let spec = spec("");
    let routers = [
        ready(&[(&registrar::apps_pattern(&spec), 31390, true)]),
        Router::Unknown("down".to_owned()),
    ];
    assert_eq!(decide(&spec, None, &routers).now.stage, Announced);
    // An earlier stage would restart the ingress pods twice, and open their old port meanwhile.
    assert_eq!(decide(&spec, None, &routers[..1]).now.stage, Enforced);
}

#[test]
fn a_custom_route_stops_the_stage_that_would_break_it() {
    for (port, stage) in [(31390, Off), (31380, Announced)] {
        let decision = decide(
            &spec(""),
            Some(stage),
            &[ready(&[("www.acme.org", port, false)])],
        );
        assert_eq!((decision.now.stage, decision.next), (stage, None));
        assert!(decision.obstacle.unwrap().contains("www.acme.org"));
    }
}

proptest! {
    /// Each edit is a setting and the number of rounds that run before the next edit.
    #[test]
    fn every_round_serves_the_route_of_the_round_before(
        start in 0..4_usize,
        edits in prop::collection::vec((0..3_usize, 1..5_usize), 1..8),
    ) {
        let mut recorded = STAGES[start];
        let mut route = (recorded.port(&spec("")), recorded.is_announced());
        for (setting, rounds) in edits {
            let spec = spec(["", "mutual_tls: false", "apps: {passthrough: true}"][setting]);
            for round in 1..=rounds {
                let routers = [ready(&[(&registrar::apps_pattern(&spec), route.0, route.1)])];
                let Decision { now, next, .. } = decide(&spec, Some(recorded), &routers);
                prop_assert!(now.stage.serves(route.0, route.1), "{:?}, {:?}", now, route);
                route = (now.stage.port(&spec), now.stage.is_announced());
                recorded = next.unwrap_or(now.stage);
                if round == 4 {
                    prop_assert_eq!((now.stage, next), (if setting == 0 { Enforced } else { Off }, None));
                }
            }
        }
    }
}
