//! Programs and images go into the hosts' stores. Nothing uses them yet.

use std::collections::BTreeSet;

use agent::layout;

use super::Phase;
use crate::model::plan::view::wanted_items;
use crate::model::plan::{Action, Plan, Step, View};
use crate::model::render;

pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    for seen in &view.hosts {
        let components = render::components(&view.context(seen));
        let missing: BTreeSet<&str> = wanted_items(&components)
            .filter(|item| {
                let sha256 = view.known.items.get(*item);
                !sha256.is_some_and(|it| seen.facts.files.contains_key(&layout::item(it)))
            })
            .collect();
        if missing.is_empty() {
            continue;
        }
        let what = format!("upload {} bundle items", missing.len());
        let reason = "they are not in the host's store";
        let action = Action::Send(missing.into_iter().map(str::to_owned).collect());
        let host = &seen.host.name;
        plan.steps
            .push(Step::new(phase, host, what, reason, action));
    }
}
