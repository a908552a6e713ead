//! A plan as `provisioner plan` prints it.

use std::fmt::Write as _;

use super::Plan;
use crate::model::untrusted::line;

/// A plan for people.
#[must_use]
pub(crate) fn shown(plan: &Plan) -> String {
    if plan.is_empty() {
        return "Nothing to do: every host matches the cluster file.\n".to_owned();
    }
    let mut text = String::new();
    let mut phase = None;
    for step in &plan.steps {
        if phase != Some(step.phase_id) {
            phase = Some(step.phase_id);
            let _ = writeln!(text, "{}", step.phase_id.display_name());
        }
        let _ = writeln!(text, "  {:16} {}", line(&step.host), line(&step.what));
        for reason in &step.reasons {
            let _ = writeln!(text, "  {:16}   because {}", "", line(reason));
        }
        if let Some(interrupted) = &step.interrupts {
            let _ = writeln!(text, "  {:16}   interrupts {}", "", line(interrupted));
        }
    }
    // Last, beside the question.
    if !plan.changes.is_empty() {
        text += "changes to the file\n";
    }
    for change in &plan.changes {
        let _ = writeln!(text, "  {}", line(&change.to_string()));
    }
    let suffix = if plan.steps.len() == 1 { "" } else { "s" };
    let _ = writeln!(text, "{} step{suffix}", plan.steps.len());
    text
}
