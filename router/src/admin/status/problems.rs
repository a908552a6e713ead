//! The table of problems with the configuration, the registry and ACME, errors first.

use config::ConfigErrors;
use serde::Serialize;
use serde_json::{Value, json};

use super::super::MAX_LEFT_OUT;
use super::View;
use super::table::Selection;
use crate::control::Outcome;
use crate::observe::acme::NameState;

/// Errors of one file that a row lists.
const SHOWN_ERRORS: usize = 3;
/// Characters of a row's details.
const MAX_DETAILS: usize = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Error,
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Problem {
    pub(super) severity: Severity,
    kind: &'static str,
    subject: String,
    details: String,
}

pub(super) fn problems(view: &View<'_>) -> Vec<Problem> {
    use Severity::{Error, Warning};
    let control = &view.admin.control;
    let mut all = Vec::new();
    let mut add = |severity, kind, subject: &str, details: &str| {
        all.push(Problem {
            severity,
            kind,
            subject: subject.to_owned(),
            details: details.chars().take(MAX_DETAILS).collect(),
        });
    };
    match control.status().outcome {
        Outcome::Refused(errors) => {
            let details = first_errors(&errors) + "The last good configuration is active.";
            add(Error, "Rejected configuration", "", &details);
        }
        Outcome::Loaded(report) => {
            for it in &report.refused {
                let details = format!("{}Serving {}.", first_errors(&it.errors), it.served());
                let name = it.file.file_name().unwrap_or_default().to_string_lossy();
                add(Error, "Rejected file", &name, &details);
            }
            for field in &report.needs_restart {
                let details = "The change applies after `router upgrade` or a restart.";
                add(Warning, "Changed setting", field, details);
            }
            for warning in &report.warnings {
                add(Warning, "Configuration", "", warning);
            }
        }
    }
    for it in control.registry_status(MAX_LEFT_OUT).shown {
        let details = format!("tenant {}: {}", it.tenant, it.why);
        add(Warning, "Registry conflict", &it.host.to_string(), &details);
    }
    for (name, error) in view.admin.metrics.control.names_failing.load().iter() {
        add(Error, "DNS lookup failed", name.as_str(), error);
    }
    let acme = view.admin.metrics.acme.status();
    if let Some(error) = &acme.error {
        add(Error, "ACME unavailable", "", error);
    }
    for it in &acme.names {
        let details = it.error.as_deref().unwrap_or_default();
        match it.state {
            NameState::Failed => add(Error, "ACME order failed", &it.name, details),
            NameState::Limited => add(Warning, "ACME order delayed", &it.name, details),
            NameState::Valid | NameState::Pending => {}
        }
    }
    if view.admin.metrics.upgrade_failed.value() > 0 {
        let details = "The old binary is still running. The router's log has the reason.";
        add(Error, "Failed upgrade", "", details);
    }
    all
}

/// One line each.
fn first_errors(errors: &ConfigErrors) -> String {
    let errors = errors.errors();
    let shown = errors.iter().take(SHOWN_ERRORS);
    let mut text: String = shown.map(|error| format!("{error}\n")).collect();
    if let more @ 1.. = errors.len().saturating_sub(SHOWN_ERRORS) {
        text += &format!("and {more} more: run `router check`\n");
    }
    text
}

pub(super) fn table(view: &View<'_>, selection: &Selection) -> Value {
    let mut rows = problems(view);
    rows.retain(|it| {
        selection.allows_tenant(None)
            && selection.matches(&[it.kind, &it.subject, &it.details])
            && (!selection.failing || it.severity == Severity::Error)
    });
    selection.page(rows, Problem::clone, |it| json!(it))
}
