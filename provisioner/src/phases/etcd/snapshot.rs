//! When the pre-change snapshot is taken. The first one of a change stays until that change is complete.

use agent::component::Content;

use super::{Change, is_asleep};
use crate::backup::kept::IN_PROGRESS;
use crate::model::plan::{Action, Phase, Plan, Step, View};

/// The components, and binaries, whose versions decide what etcd's data looks like.
const VERSIONED: [&str; 2] = ["etcd", "kube-apiserver"];

/// Adds a snapshot before the first risky step, or ends the protection of the last one if no such step is left.
pub(crate) fn plan_snapshot(view: &View<'_>, plan: &mut Plan) {
    if is_asleep(view) {
        return;
    }
    match plan.steps.iter().position(is_risky) {
        Some(_) if is_resumed(view) => {}
        Some(first) => keep(view, plan, first),
        None => complete(view, plan),
    }
}

fn is_risky(step: &Step) -> bool {
    match &step.action {
        Action::Etcd(Change::Join | Change::Leave { .. } | Change::Move { .. }) => true,
        Action::Component(component, change) => {
            let mut written = change.write.iter();
            VERSIONED.contains(&component.name)
                && !change.installs
                && written.any(|it| matches!(it.content, Content::Item(_)))
        }
        _ => false,
    }
}

fn is_resumed(view: &View<'_>) -> bool {
    view.masters()
        .any(|it| it.facts.files.contains_key(IN_PROGRESS))
}

fn keep(view: &View<'_>, plan: &mut Plan, first: usize) {
    let Some(master) = view.masters().find(|seen| view.etcd_on(seen).responds()) else {
        return;
    };
    let (what, reason) = (
        "save a pre-change etcd snapshot",
        "an upgrade or a membership change follows",
    );
    let (phase, change) = (plan.steps[first].phase_id, Action::Etcd(Change::Keep));
    let step = Step::new(phase, &master.host.name, what, reason, change).alone();
    plan.steps.insert(first, step);
}

/// Goes right after etcd's own steps, so that a failing worker does not hold it up.
fn complete(view: &View<'_>, plan: &mut Plan) {
    let earlier = |step: &&Step| step.phase_id.position() <= Phase::Etcd.position();
    let place = plan.steps.iter().take_while(earlier).count();
    let marked = view
        .masters()
        .filter(|seen| seen.facts.files.contains_key(IN_PROGRESS));
    let steps = marked.map(|seen| {
        let what = "mark the change as complete";
        let reason = "etcd and the API servers are up to date, so the next change may replace the \
             pre-change snapshot";
        let action = Action::Etcd(Change::Complete);
        Step::new(Phase::Etcd, &seen.host.name, what, reason, action).alone()
    });
    plan.steps.splice(place..place, steps);
}
