//! API server, controller manager and scheduler, on one master after the other: another one answers meanwhile.

use super::Phase;
use crate::model::plan::{Action, Plan, Step, View};
use crate::model::render::backup::{TIMER, copy_server};
use crate::model::render::renewal;

pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let first = plan.steps.len();
    for seen in view.masters() {
        plan.components(phase, view, seen);
        if !view.spec.has_token_issuer() && seen.facts.runs_own(agent::oidc::UNIT) {
            plan.steps.push(Step::new(
                phase,
                &seen.host.name,
                "stop the OIDC relay",
                "the cluster file has no `oidc` section",
                Action::Stop(agent::oidc::UNIT),
            ));
        }
        let guard = agent::ingress_guard::UNIT;
        if !view.stack.guards_ingresses() && seen.facts.runs_own(guard) {
            let (host, what) = (&seen.host.name, "stop the ingress guard");
            let reason = "it is for F5's ingress controller";
            plan.steps
                .push(Step::new(phase, host, what, reason, Action::Stop(guard)));
        }
        if view.spec.backup.is_none() && seen.facts.runs_own(TIMER) {
            let (host, what) = (&seen.host.name, "disable scheduled backups");
            let reason = "the cluster file does not ask for them; existing backups are kept";
            let step = Step::new(phase, host, what, reason, Action::Stop(TIMER));
            plan.steps.push(step);
        }
    }
    for seen in &view.hosts {
        let unit = agent::backup_copy::UNIT;
        if seen.facts.runs_own(unit) && copy_server(&view.context(seen)).is_none() {
            let (host, what) = (
                &seen.host.name,
                "stop storing the second copy of the backups",
            );
            let reason = "no master sends it here; the existing copy is kept";
            plan.steps
                .push(Step::new(phase, host, what, reason, Action::Stop(unit)));
        }
        let unit = renewal::unit(seen.role);
        if !view.stack.release.is_current() && seen.facts.runs_own(unit) {
            let (host, what) = (&seen.host.name, "stop renewing certificates");
            let reason = "the bundle's Gatehouse binaries are too old for it";
            plan.steps
                .push(Step::new(phase, host, what, reason, Action::Stop(unit)));
        }
    }
    for step in &mut plan.steps[first..] {
        step.alone = true;
    }
}
