//! What a guarded host is for.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::reader::kinds::{Choice, choice};
use crate::roles;

/// One of a cluster's [roles](roles::Role), or an edge host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// etcd and the control plane.
    Master,
    /// Pods.
    Worker,
    /// Both.
    Single,
    /// A router, and perhaps its etcd and the broker. No Kubernetes.
    Edge,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 4] = [Self::Master, Self::Worker, Self::Single, Self::Edge];

    /// Whether the host runs a control plane.
    #[must_use]
    pub fn is_master(self) -> bool {
        matches!(self, Self::Master | Self::Single)
    }

    /// Whether the host runs pods.
    #[must_use]
    pub fn is_worker(self) -> bool {
        matches!(self, Self::Worker | Self::Single)
    }

    /// The role's name in files.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Worker => "worker",
            Self::Single => "single",
            Self::Edge => "edge",
        }
    }

    /// The role in a sentence, with its article.
    #[must_use]
    pub fn noun(self) -> String {
        match self {
            Self::Edge => "an edge host".to_owned(),
            _ => format!("a {self}"),
        }
    }

    pub(super) fn kind() -> Choice<Self> {
        choice(&[
            ("master", Self::Master),
            ("worker", Self::Worker),
            ("single", Self::Single),
            ("edge", Self::Edge),
        ])
    }
}

impl From<roles::Role> for Role {
    fn from(role: roles::Role) -> Self {
        match role {
            roles::Role::Master => Self::Master,
            roles::Role::Worker => Self::Worker,
            roles::Role::Single => Self::Single,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
