//! The order of doors: a new host enters every guard before it joins, and leaves them after it has gone.

use super::{Phase, record, registry};
use crate::plan::{Plan, Seen, View};
use crate::render::nodeguard;

/// Lets everybody in who is there or comes: first where a guard is running already.
pub(crate) fn plan_arrivals(phase: &Phase, view: &View<'_>, plan: &mut Plan) {
    let guarded = |seen: &Seen<'_>| seen.facts.is_active(nodeguard::UNIT);
    for first in [true, false] {
        for seen in view.hosts.iter().filter(|seen| guarded(seen) == first) {
            plan.components(phase, view, seen);
        }
    }
}

/// Shuts out who has gone.
pub(crate) fn plan_departures(phase: &Phase, view: &View<'_>, plan: &mut Plan) {
    let Some(after) = view.after_departures() else {
        return;
    };
    for seen in &after.hosts {
        for mut component in phase.components(&after.context(seen)) {
            // A guard takes it for a mistake when most of its peers go. Here they have gone.
            component
                .commands
                .push(nodeguard::command(&["reload", "--force"]));
            plan.component(phase, &after, seen, component);
        }
    }
    registry::plan_departures(phase, view, &after, plan);
    record::plan_departures(phase, &after, plan);
}
