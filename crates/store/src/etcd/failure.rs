//! What a failed call to etcd means.

use daemon::error::with_causes;
use tonic::{Code, Status};

use super::super::StoreError;

/// What a failed call means.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// That is the cluster's answer; any other member would give the same.
    Answer(StoreError),
    /// This member could not do it. Another may.
    Member {
        /// Why, for people.
        reason: String,
        /// Whether it is certain that nothing was done.
        undone: bool,
    },
}

impl From<Status> for Failure {
    /// The texts are etcd's own (`api/v3rpc/rpctypes/error.go`).
    fn from(status: Status) -> Self {
        let says = |text: &str| status.message().contains(text);
        let failed = || Self::Answer(StoreError::Failed(format!("etcd: {}", status.message())));
        match status.code() {
            Code::NotFound if says("requested lease not found") => {
                Self::Answer(StoreError::LeaseGone)
            }
            // An alarm of the whole cluster, which stays until an operator disarms it.
            Code::ResourceExhausted if says("database space exceeded") => {
                Self::Answer(StoreError::Full)
            }
            Code::OutOfRange if says("has been compacted") => Self::Answer(StoreError::Compacted),
            // What tonic says of an answer that is larger than it may be: a smaller one can be asked for.
            Code::OutOfRange if says("message length too large") => Self::Member {
                reason: status.message().to_owned(),
                undone: false,
            },
            Code::NotFound
            | Code::OutOfRange
            | Code::InvalidArgument
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented => failed(),
            // Overloaded, not the leader; or nobody is.
            Code::ResourceExhausted | Code::FailedPrecondition => Self::Member {
                reason: status.message().to_owned(),
                undone: true,
            },
            Code::Unavailable if says("etcdserver: no leader") => Self::Member {
                reason: status.message().to_owned(),
                undone: true,
            },
            _ => Self::Member {
                reason: with_causes(&status),
                undone: false,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(code: Code, text: &str) -> Failure {
        Failure::from(Status::new(code, text))
    }

    #[test]
    fn answers_of_the_cluster_are_told_from_troubles_of_a_member() {
        let answers = [
            (
                Code::NotFound,
                "etcdserver: requested lease not found",
                StoreError::LeaseGone,
            ),
            (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
                StoreError::Compacted,
            ),
            (
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
                StoreError::Full,
            ),
            (
                Code::InvalidArgument,
                "etcdserver: too many operations in txn request",
                StoreError::Failed("etcd: etcdserver: too many operations in txn request".into()),
            ),
        ];
        for (code, text, expected) in answers {
            assert_eq!(of(code, text), Failure::Answer(expected));
        }
        for (code, text, expected) in [
            (Code::Unavailable, "etcdserver: no leader", true),
            (Code::Unavailable, "etcdserver: request timed out", false),
            (Code::Unavailable, "etcdserver: leader changed", false),
            (
                Code::ResourceExhausted,
                "etcdserver: too many requests",
                true,
            ),
            (
                Code::OutOfRange,
                "Error, decoded message length too large: found 9 bytes, the limit is: 8 bytes",
                false,
            ),
            (Code::Unknown, "transport error", false),
            (Code::Cancelled, "Timeout expired", false),
            (Code::Internal, "h2 protocol error", false),
        ] {
            let Failure::Member { reason, undone } = of(code, text) else {
                panic!("{text}")
            };
            assert!(reason.contains(text), "{reason}");
            assert_eq!(undone, expected, "{text}");
        }
    }
}
