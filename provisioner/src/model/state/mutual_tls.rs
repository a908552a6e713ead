//! What the masters and the routers report about mutual TLS, and the stage that follows from it. Pure.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use agent::call::Call;
use agent::facts::Facts;
use config::cluster::ClusterSpec;
use registry_client::mutual_tls::EndpointRoute;

use crate::model::render::registrar;
use crate::model::stack::mutual_tls::{MutualTls, Stage, announces_ingress};

/// The masters' record. It is not in etcd, so that neither a restore nor an API outage can downgrade a cluster.
pub(crate) const RECORD: &str = "/var/lib/gatehouse/mutual-tls.json";
const QUERY: &str = "mutual-tls";

/// What each router reports, by the URL of its registry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Routers(pub Vec<(String, Router)>);

/// What one router reports.
#[derive(Clone, Debug)]
pub(crate) enum Router {
    /// It supports mutual TLS.
    Ready {
        /// The cluster's client CA.
        ca: String,
        /// Its active routes to the cluster's workers.
        routes: Vec<EndpointRoute>,
    },
    /// Why it cannot be asked.
    Unknown(String),
}

/// What a round of `apply` does about mutual TLS.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decision {
    /// What the masters have recorded.
    pub recorded: Option<Stage>,
    /// What the round renders.
    pub now: MutualTls,
    /// The stage that may follow once the round has succeeded.
    pub next: Option<Stage>,
    /// Why the cluster does not get any closer to [`Stage::Enforced`].
    pub obstacle: Option<String>,
    /// What the routers reported.
    pub routers: Routers,
}

pub(super) fn questions() -> BTreeMap<String, Call> {
    [(QUERY.to_owned(), Call::File(RECORD.to_owned()))].into()
}

/// A master's record.
fn record(facts: &Facts) -> Option<MutualTls> {
    facts.json(QUERY)
}

pub(super) fn is_record_damaged(facts: &Facts) -> bool {
    facts.answer(QUERY).is_some() && record(facts).is_none()
}

impl Decision {
    /// Only `cluster.yaml` moves a cluster back; nothing that routers report does.
    pub(crate) fn new(
        spec: &ClusterSpec,
        facts: &BTreeMap<String, Facts>,
        routers: Routers,
    ) -> Self {
        let record = spec
            .masters
            .iter()
            .find_map(|it| record(facts.get(&it.name)?));
        let recorded = record.as_ref().map(|it| it.stage);
        if !announces_ingress(spec) {
            let obstacle =
                Some("the cluster does not announce its routes to a route registry".to_owned());
            return Self {
                recorded,
                obstacle,
                ..Self::default()
            };
        }
        let own = registrar::apps_pattern(spec);
        // New masters, after a restore, may find workers that have switched.
        let is_announced = routers
            .routes()
            .any(|it| it.host == own && it.client_certificate);
        let fits_enforced =
            routers.doubt(spec).is_none() && routers.broken_by(Stage::Enforced).next().is_none();
        let reached = recorded.unwrap_or(match (is_announced, fits_enforced) {
            (true, true) => Stage::Enforced,
            (true, false) => Stage::Announced,
            (false, _) => Stage::Off,
        });
        let is_new = spec.hosts().all(|(_, host)| {
            facts
                .get(&host.name)
                .is_some_and(|it| !it.units.contains_key(registrar::UNIT))
        });
        let (stage, next, obstacle) = match (switched_off(spec), reached) {
            (None, _) => forwards(spec, reached, is_new, &routers),
            (reason, Stage::Off) => (Stage::Off, None, reason),
            (reason, _) => (Stage::Listening, Some(Stage::Off), reason),
        };
        let router_ca = routers
            .cas()
            .or(record.map(|it| it.router_ca))
            .filter(|_| stage != Stage::Off || next.is_some());
        let now = MutualTls {
            stage,
            router_ca: router_ca.unwrap_or_default(),
        };
        Self {
            recorded,
            now,
            next,
            obstacle,
            routers,
        }
    }
}

fn switched_off(spec: &ClusterSpec) -> Option<String> {
    let reason = if spec.edge.apps.passthrough {
        "`edge.apps.passthrough` is set"
    } else if spec.edge.mutual_tls == Some(false) {
        "`edge.mutual_tls` is false"
    } else {
        return None;
    };
    Some(reason.to_owned())
}

/// The stage to render, the one after it, and why there is none.
fn forwards(
    spec: &ClusterSpec,
    reached: Stage,
    is_new: bool,
    routers: &Routers,
) -> (Stage, Option<Stage>, Option<String>) {
    let next = match reached {
        Stage::Off => Stage::Listening,
        Stage::Listening => Stage::Announced,
        Stage::Announced => Stage::Enforced,
        Stage::Enforced => return (reached, None, None),
    };
    if let Some(obstacle) = routers
        .doubt(spec)
        .or_else(|| routers.other_routes_broken_by(next, spec))
    {
        return (reached, None, Some(obstacle));
    }
    let can_skip_to = |stage| reached == Stage::Off && routers.broken_by(stage).next().is_none();
    if is_new && can_skip_to(Stage::Enforced) {
        (Stage::Enforced, None, None)
    } else if can_skip_to(Stage::Listening) {
        (Stage::Listening, Some(Stage::Announced), None)
    } else {
        (reached, Some(next), None)
    }
}

impl Routers {
    /// The routes of each router that reported its own.
    pub(crate) fn ready(&self) -> impl Iterator<Item = (&str, &[EndpointRoute])> {
        self.0.iter().filter_map(|(url, router)| match router {
            Router::Ready { routes, .. } => Some((url.as_str(), &routes[..])),
            Router::Unknown(_) => None,
        })
    }

    /// Whether a router could not be asked.
    pub(crate) fn has_unknown(&self) -> bool {
        self.0
            .iter()
            .any(|(_, router)| matches!(router, Router::Unknown(_)))
    }

    fn routes(&self) -> impl Iterator<Item = &EndpointRoute> {
        self.ready().flat_map(|(_, routes)| routes)
    }

    /// The routes that do not work at a stage.
    fn broken_by(&self, stage: Stage) -> impl Iterator<Item = &EndpointRoute> {
        self.routes()
            .filter(move |it| !stage.serves(it.endpoint.port(), it.client_certificate))
    }

    /// Names one that the workers' registrars do not manage, such as a custom domain.
    pub(crate) fn other_routes_broken_by(
        &self,
        stage: Stage,
        spec: &ClusterSpec,
    ) -> Option<String> {
        let own = registrar::apps_pattern(spec);
        let EndpointRoute {
            host,
            endpoint,
            client_certificate,
        } = self.broken_by(stage).find(|it| {
            it.host != own && !spec.domains.iter().any(|name| name.as_str() == it.host)
        })?;
        let with = if *client_certificate {
            "with"
        } else {
            "without"
        };
        Some(format!(
            "the route {host} leads to {endpoint} {with} mutual TLS: change or delete it"
        ))
    }

    /// Every CA that a router uses: one that is cut off from the store may have missed a rotation.
    fn cas(&self) -> Option<String> {
        let cas = self.0.iter().filter_map(|(_, router)| match router {
            Router::Ready { ca, .. } => Some(ca.as_str()),
            Router::Unknown(_) => None,
        });
        Some(String::from_iter(BTreeSet::from_iter(cas))).filter(|it| !it.is_empty())
    }

    /// Why some router may be unable to use mutual TLS.
    pub(crate) fn doubt(&self, spec: &ClusterSpec) -> Option<String> {
        let is_vouched_for = spec.edge.mutual_tls == Some(true) && self.ready().next().is_some();
        for (_, router) in &self.0 {
            if let Router::Unknown(error) = router
                && !is_vouched_for
            {
                return Some(format!("a router cannot be asked: {error}"));
            }
        }
        // A router may have an address of each IP version.
        let addresses = spec.routers.iter().flat_map(|it| &it.addresses);
        let (v4, v6): (Vec<_>, Vec<_>) = addresses.map(|it| it.base()).partition(|it| it.is_ipv4());
        (v4.len().max(v6.len()) > self.0.len() && !is_vouched_for).then(|| {
            "`routers` has more addresses than `registry.addresses`, so not every router can be asked: list them all, or \
             set `edge.mutual_tls: true`".to_owned()
        })
    }
}
