//! What is to be checked of upstreams of route files, and no longer; what of the registry says
//! [`super::registry`].

use std::path::Path;
use std::sync::Arc;

use hashbrown::HashMap;
use registry_client::types::Check;

use super::standing::Made;
use crate::route::RouteTarget;
use crate::upstream::health::{CheckedRoute, HealthUpdate, Subject, Unhealthy};

/// The order to check what a rule leads to.
pub(super) fn order(subject: Subject, target: &RouteTarget, check: &Check) -> HealthUpdate {
    let upstream = &target.upstream;
    let count = upstream.endpoints.len();
    let unhealthy = upstream
        .unhealthy
        .get_or_init(|| Arc::new(Unhealthy::new(count)));
    HealthUpdate::Set(CheckedRoute {
        subject,
        host: target.host.clone(),
        endpoints: upstream.endpoints.clone(),
        unhealthy: Arc::clone(unhealthy),
        check: check.clone(),
        owner: upstream.owner.owner().map(|owner| Arc::clone(&owner.key)),
    })
}

/// The orders that lead from the files before to those now. An upstream is checked once, however many
/// rules lead to it, and asked for the host of the first one.
pub(super) fn orders(before: &[Arc<Made>], now: &[Arc<Made>]) -> Vec<HealthUpdate> {
    let (mut before, now) = (checked(before), checked(now));
    let mut orders = Vec::new();
    for ((file, name), target) in now {
        let known = before.remove(&(file, name));
        let same = known.is_some_and(|known| {
            Arc::ptr_eq(&known.upstream, &target.upstream) && known.host == target.host
        });
        if let Some(check) = target.upstream.check.as_ref().filter(|_| !same) {
            orders.push(order(subject(file, name), target, check));
        }
    }
    let gone = before.into_keys();
    orders.extend(gone.map(|(file, name)| HealthUpdate::Gone(subject(file, name))));
    orders
}

/// The first rule that leads to each upstream with a check, by file and name.
fn checked(files: &[Arc<Made>]) -> HashMap<(&Arc<Path>, &Arc<str>), &Arc<RouteTarget>> {
    let mut first = HashMap::new();
    for Made { file, targets, .. } in files.iter().map(|it| &**it) {
        for target in targets.iter().filter(|it| it.upstream.check.is_some()) {
            first.entry((file, &target.upstream.name)).or_insert(target);
        }
    }
    first
}

fn subject(file: &Arc<Path>, name: &Arc<str>) -> Subject {
    Subject::Upstream(Arc::clone(file), Arc::clone(name))
}
