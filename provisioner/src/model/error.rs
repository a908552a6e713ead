//! Why an operation failed, in the categories that decide whether to retry it.

use std::collections::BTreeMap;

use crate::model::problem::Problem;

/// Why an operation failed. The text of a variant is its whole message.
///
/// Code below the operations uses `anyhow`. It marks a failure by using a variant as the error or as its context, and the
/// conversion from [`anyhow::Error`] finds the outermost one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster file, the bundle, a backup or an argument is invalid. A retry fails in the same way.
    #[error("{0}")]
    Invalid(String),
    /// Preflight checks found fatal problems. The list includes the warnings.
    #[error("the preflight checks failed: {}", fatal(.0))]
    Preflight(Vec<Problem>),
    /// Another operation holds the lock of a host.
    #[error("{0}")]
    Locked(String),
    /// A required host, the API or the route registry cannot be reached, or the host belongs to another cluster.
    #[error("{0}")]
    Unreachable(String),
    /// A disruption budget, a finalizer or a webhook blocks a drain. The worker is still in service.
    #[error("{0}")]
    Blocked(String),
    /// A step failed, or anything else that has no variant of its own.
    #[error("{0}")]
    StepFailed(String),
    /// The cancel token was set. The operation can be run again.
    #[error("{0}")]
    Cancelled(String),
    /// The approval callback returned `false`.
    #[error("the operation was not approved")]
    Declined,
    /// Everything else is done, but some workers were skipped or an add-on failed.
    #[error("{message}")]
    Incomplete {
        /// The skipped workers, each with the reason.
        skipped: BTreeMap<String, String>,
        /// Whether nothing else is left: no add-on, resize or removal, and no step on another host.
        is_rest_done: bool,
        /// The whole message.
        message: String,
    },
}

impl Error {
    /// Reports any error as invalid input.
    pub(crate) fn invalid(error: impl Into<anyhow::Error>) -> Self {
        Self::Invalid(format!("{:#}", error.into()))
    }

    /// The same variant with another message, if it carries one.
    pub(crate) fn with_message(mut self, text: String) -> Self {
        match &mut self {
            Self::Invalid(message)
            | Self::Locked(message)
            | Self::Unreachable(message)
            | Self::Blocked(message)
            | Self::StepFailed(message)
            | Self::Cancelled(message)
            | Self::Incomplete { message, .. } => *message = text,
            Self::Preflight(_) | Self::Declined => {}
        }
        self
    }

    /// Appends lines to the message.
    pub(crate) fn followed_by(self, lines: &str) -> Self {
        let message = format!("{self}\n{lines}");
        self.with_message(message)
    }
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Self {
        let message = format!("{error:#}");
        match error.downcast::<Self>() {
            Ok(marked) => marked.with_message(message),
            Err(_) => Self::StepFailed(message),
        }
    }
}

fn fatal(problems: &[Problem]) -> String {
    let fatal = problems.iter().filter(|it| it.fatal);
    let lines: Vec<String> = fatal
        .map(|it| format!("{}: {}", it.host, it.what))
        .collect();
    lines.join("; ")
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn the_outermost_mark_decides_the_variant_and_the_whole_chain_is_the_message() {
        let lost = || anyhow!(Error::Unreachable("lost".to_owned()));
        assert_eq!(
            Error::from(lost().context("w1")),
            Error::Unreachable("w1: lost".to_owned())
        );
        let aborted = lost().context(Error::Blocked("aborted".to_owned()));
        assert_eq!(
            Error::from(aborted.context("w1")),
            Error::Blocked("w1: aborted: lost".to_owned())
        );
        assert_eq!(
            Error::from(anyhow!("disk full").context("w1")),
            Error::StepFailed("w1: disk full".to_owned())
        );
    }
}
