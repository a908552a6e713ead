//! Whether a failed check is the fault of a host, or of the cluster file, the bundle or this machine.

use super::{Problem, host};
use crate::model::plan::{Plan, Seen, View};
use crate::model::state::records;
use crate::phases::record;

/// The hosts with a problem among `blockers` that another host would not have. In doubt, a host is not blamed.
pub(crate) fn unfit(
    view: &View<'_>,
    plan: &Plan,
    blockers: &[Problem],
    item_bytes: &dyn Fn(&str) -> u64,
) -> Vec<String> {
    let is_host = |problem: &Problem| view.spec.hosts().any(|(_, it)| it.name == problem.host);
    if !blockers.iter().all(is_host)
        || !records::confused(view.spec, &view.cluster.records).is_empty()
    {
        return Vec::new();
    }
    let fails = |seen: &Seen<'_>| blockers.iter().any(|it| it.host == seen.host.name);
    let is_new = |seen: &Seen<'_>| !record::is_member(view, &seen.host.name);
    // This machine's clock may be the wrong one, unless another host agrees with it.
    let now_ms = |seen: &Seen<'_>| {
        view.hosts
            .iter()
            .find(|it| !fails(it))
            .map_or(seen.facts.machine.clock_ms, |_| view.known.now * 1000)
    };
    // A route or a kernel feature is wrong only in comparison. A host of the same kind that passes settles it.
    let is_odd_one = |seen: &Seen<'_>| {
        is_new(seen)
            && view
                .hosts
                .iter()
                .any(|it| it.role == seen.role && !fails(it))
    };
    let unfit = view.hosts.iter().filter(|it| {
        fails(it) && (host::is_defective(view, it, plan, now_ms(it), item_bytes) || is_odd_one(it))
    });
    unfit.map(|it| it.host.name.clone()).collect()
}
