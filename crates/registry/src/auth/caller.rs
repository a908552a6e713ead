//! Who makes a call, whatever proved it.

use std::fmt;
use std::sync::Arc;

use crate::record::Scope;

/// Who makes a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The credential, for logs and limits: `certificate:spiffe://gatehouse/tenant/acme` or
    /// `token:0123456789abcdef`. Holds no secret.
    pub id: Arc<str>,
    /// What the credential stands for.
    pub role: Role,
    /// What it is good for, if not for everything that is the tenant's.
    pub scope: Option<Arc<Scope>>,
}

/// What a credential stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// Whoever runs the routers; the name is for the audit log.
    Operator(Arc<str>),
    /// A tenant: names within its zones.
    Tenant(Arc<str>),
}

impl Caller {
    /// The tenant, unless it is an operator.
    #[must_use]
    pub fn tenant(&self) -> Option<&Arc<str>> {
        match &self.role {
            Role::Tenant(tenant) => Some(tenant),
            Role::Operator(_) => None,
        }
    }

    /// Whether it is an operator.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        matches!(self.role, Role::Operator(_))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator(name) => write!(f, "operator {name}"),
            Self::Tenant(tenant) => write!(f, "tenant {tenant}"),
        }
    }
}
