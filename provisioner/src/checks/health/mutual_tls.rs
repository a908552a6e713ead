//! Whether the routers reach the ingress by mutual TLS, and why not.

use anyhow::{Context as _, Result};

use crate::host::site::Site;
use crate::model::plan::{ClusterPart, View};
use crate::model::stack::mutual_tls::Stage;
use crate::model::state::mutual_tls::Router;
use crate::model::target::Remedy;
use crate::phases::mutual_tls;

/// One message for each router or route that cannot get in.
///
/// # Errors
/// No master can be asked for the cluster's CA.
pub(crate) fn problems(
    site: &Site<'_>,
    view: &View<'_>,
    cluster: &ClusterPart,
) -> Result<Vec<String>> {
    let routers = &cluster.mutual_tls.routers;
    let stage = cluster.mutual_tls.recorded.unwrap_or_default();
    let mut problems = Vec::new();
    if stage.is_announced() {
        let master = view.masters().next().context("no master is reachable")?;
        // The other workers are reported as hosts.
        let workers = mutual_tls::serving(view);
        problems = mutual_tls::still_unreachable(site, &master.host.name, routers, &workers)?;
        for (_, router) in &routers.0 {
            if let Router::Unknown(error) = router
                && routers.ready().next().is_none()
            {
                problems.push(format!("mutual TLS is not checked: {error}"));
            }
        }
    }
    problems.extend(routers.other_routes_broken_by(stage, view.spec));
    Ok(problems)
}

/// Says so if routers may use plain HTTP, or one of them could not be checked.
pub(crate) fn notices(view: &View<'_>, cluster: &ClusterPart) -> Vec<String> {
    let decision = &cluster.mutual_tls;
    let stage = decision.recorded.unwrap_or_default();
    if view.stack.ingress.is_empty() || stage.is_passthrough(view.spec) {
        return Vec::new();
    }
    let reason = decision
        .obstacle
        .clone()
        .unwrap_or_else(|| view.target.advise(Remedy::Apply));
    match stage {
        Stage::Off | Stage::Listening => vec![format!(
            "mutual TLS is off, so routers use plain HTTP on port 31380: {reason}"
        )],
        Stage::Announced => vec![format!(
            "mutual TLS is on, but port 31380 is still open to routers: {reason}"
        )],
        Stage::Enforced => {
            let unchecked = decision
                .routers
                .0
                .iter()
                .filter_map(|(_, router)| match router {
                    Router::Unknown(error) => Some(format!(
                        "mutual TLS is not checked from one router: {error}"
                    )),
                    Router::Ready { .. } => None,
                });
            unchecked.collect()
        }
    }
}
