//! Why a certificate was not obtained.

use instant_acme::Problem;
use registry::acme::{LedgerError, SealError};
use registry::store::StoreError;

use super::fault::{Fault, Setback};

/// Characters of an error that are stored and shown.
const LONGEST: usize = 500;

#[derive(Debug, thiserror::Error)]
pub(super) enum AcmeError {
    /// The CA sent a problem document (RFC 8555, section 6.7).
    #[error("{detail} ({kind})")]
    Problem { kind: String, detail: String },
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error("{0}")]
    Other(String),
    /// Not a failed request: whose fault it is, is known.
    #[error("{1}")]
    Known(Fault, String),
}

impl AcmeError {
    /// An error with all of its causes.
    pub(super) fn other(error: impl Into<anyhow::Error>) -> Self {
        Self::Other(format!("{:#}", error.into()))
    }

    /// Whether the CA reported this type of problem.
    pub(super) fn is(&self, problem: &str) -> bool {
        matches!(self, Self::Problem { kind, .. } if kind == problem)
    }

    /// The type and the detail of the CA's problem document; empty without one.
    pub(super) fn problem(&self) -> (&str, &str) {
        match self {
            Self::Problem { kind, detail } => (kind, detail),
            _ => ("", ""),
        }
    }

    pub(super) fn blame(self, fault: Fault) -> Self {
        Self::Known(fault, self.to_string())
    }

    pub(super) fn setback(&self, fault: Fault, retry_after: Option<u64>) -> Setback {
        Setback {
            fault,
            error: self.line(),
            retry_after,
        }
    }

    /// One line of bounded length. The CA may quote what a tenant's server sent it.
    pub(super) fn line(&self) -> String {
        let text = self.to_string();
        let printable = text
            .chars()
            .map(|it| if it.is_control() { ' ' } else { it });
        printable.take(LONGEST).collect()
    }
}

impl From<Problem> for AcmeError {
    fn from(problem: Problem) -> Self {
        let kind = problem.r#type.as_deref().unwrap_or("unknown");
        let parts = problem.subproblems.into_iter().map(|it| it.detail);
        let details: Vec<String> = [problem.detail]
            .into_iter()
            .chain(parts)
            .flatten()
            .collect();
        Self::Problem {
            kind: kind
                .trim_start_matches("urn:ietf:params:acme:error:")
                .to_owned(),
            detail: details.join(": "),
        }
    }
}

impl From<instant_acme::Error> for AcmeError {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => problem.into(),
            instant_acme::Error::Json(error) => {
                Self::Other(format!("the response is not valid ACME: {error}"))
            }
            error => Self::other(error),
        }
    }
}

impl From<StoreError> for AcmeError {
    fn from(error: StoreError) -> Self {
        Self::Ledger(error.into())
    }
}
