//! A finding of a preflight check or a health check.

mod code;

use std::fmt;

use serde::{Serialize, Serializer};

pub use self::code::Code;
use crate::model::target::{Remedy, Target};
use crate::model::untrusted;

/// What is wrong, and where.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Its kind.
    pub code: Code,
    /// Who has to act.
    pub owner: Owner,
    /// The host, file or component.
    pub host: String,
    /// The whole message, with the remedy.
    pub what: String,
    /// What to run, as worded for the target.
    pub remedy: Option<String>,
    /// Whether it stops a change.
    pub fatal: bool,
}

/// Who has to fix a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Owner {
    /// The platform's operator.
    Operator,
    /// The tenant, whose own objects are the cause.
    Tenant,
}

impl Code {
    /// Its name in JSON.
    pub(crate) fn name(self) -> String {
        let name = serde_json::json!(self);
        name.as_str().unwrap_or_default().to_owned()
    }

    /// The operator's problem. A health check leaves its host to the report.
    pub(crate) fn problem(self, what: impl Into<String>) -> Problem {
        self.at("", false, what)
    }

    /// The operator's problem with a host, file or component.
    pub(crate) fn at(
        self,
        host: impl Into<String>,
        fatal: bool,
        what: impl Into<String>,
    ) -> Problem {
        Problem {
            code: self,
            owner: Owner::Operator,
            host: host.into(),
            what: what.into(),
            remedy: None,
            fatal,
        }
    }
}

impl Problem {
    pub(crate) fn with_remedy(mut self, target: &Target, remedy: Remedy<'_>) -> Self {
        self.what = format!(
            "{}: {}",
            self.what,
            self.remedy.insert(target.advise(remedy))
        );
        self
    }

    /// Gives the problem another remedy if it has this one.
    pub(crate) fn replace_remedy(&mut self, old: &str, new: &str) {
        if self.remedy.as_deref() == Some(old)
            && let Some(condition) = self.what.strip_suffix(old)
        {
            self.what = format!("{condition}{new}");
            self.remedy = Some(new.to_owned());
        }
    }

    pub(crate) fn owned_by(self, owner: Owner) -> Self {
        Self { owner, ..self }
    }

    pub(crate) fn on(&self, host: &str) -> Self {
        Self {
            host: host.to_owned(),
            ..self.clone()
        }
    }
}

impl Owner {
    pub(crate) fn tenant_if(is_tenants: bool) -> Self {
        if is_tenants {
            Self::Tenant
        } else {
            Self::Operator
        }
    }
}

/// One line, whatever a host has put into it.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}",
            untrusted::line(&self.host),
            untrusted::line(&self.what)
        )
    }
}

/// The sections of `status --json` list only messages.
pub(crate) fn messages<S: Serializer>(
    problems: &[Problem],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(problems.iter().map(|problem| &problem.what))
}
