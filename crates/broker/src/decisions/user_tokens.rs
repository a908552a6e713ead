//! The short-lived bindings behind a logged-in user's kubectl, on a cluster that is too old for signed tokens. Pure.

use std::time::Duration;

use crate::model::clock::{Millis, after};
use crate::model::parameters::Access;
use crate::model::record::{Binding, OperationKind, OperationState, TOKEN_LIFETIME};

/// A token with less time left is not handed out again.
const REUSE_MARGIN: Duration = Duration::from_secs(3 * 60);
/// A name that a user chooses has no dot.
const PREFIX: &str = "login.";
/// Requests within this time ask for the same binding.
const BATCH: Millis = 10_000;

pub(crate) fn access(role: &str) -> Access {
    Access {
        role: role.to_owned(),
        namespace: None,
        lifetime_seconds: TOKEN_LIFETIME.as_secs(),
    }
}

pub(crate) fn is_users(binding: &Binding) -> bool {
    binding.id.starts_with(PREFIX) && binding.created_by.is_some()
}

/// The ID of the binding that a user gets now: one that it has, or a new one. A session that began at `logged_in` gets none from
/// before that, so a new login replaces a token that was revoked in the cluster.
pub(crate) fn id_for(
    all: &[Binding],
    user: &str,
    role: &str,
    logged_in: Millis,
    now: Millis,
) -> String {
    let own = format!("{PREFIX}{user}.{role}.");
    let is_usable = |it: &&Binding| match it.expires {
        Some(expires) => {
            it.operation.kind == OperationKind::Bind && expires >= after(now, REUSE_MARGIN)
        }
        None => it.operation.is_doing(OperationKind::Bind),
    };
    let recent = all.iter().filter(|it| it.operation.started >= logged_in);
    let mut usable = recent.filter(is_usable).map(|it| &it.id);
    let found = usable.find(|it| it.starts_with(&own));
    found
        .cloned()
        .unwrap_or_else(|| format!("{own}{}", now / BATCH))
}

/// Whether a binding is a user's, is of no more use, and is not being revoked yet.
pub(crate) fn is_spent(binding: &Binding, now: Millis) -> bool {
    let has_ended = binding.operation.state == OperationState::Failed
        || binding.expires.is_some_and(|it| it < now);
    is_users(binding) && has_ended && !binding.operation.is_doing(OperationKind::Unbind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::record::Operation;

    #[test]
    fn a_month_of_renewals_keeps_two_bindings_and_never_hands_out_a_dying_one() {
        let mut all: Vec<Binding> = Vec::new();
        for now in (0..30 * 86_400_000).step_by(97_000) {
            all.retain(|it| !is_spent(it, now));
            let id = id_for(&all, "ann", "view", 0, now);
            if all.iter().all(|it| it.id != id) {
                all.push(Binding {
                    cluster: "k1".to_owned(),
                    id: id.clone(),
                    tenant: "acme".to_owned(),
                    credential: String::new(),
                    access: access("view"),
                    operation: Operation::new(OperationKind::Bind, now),
                    encrypted: None,
                    expires: Some(after(now, TOKEN_LIFETIME)),
                    created_by: Some("ann".to_owned()),
                    downloaded_by: Vec::new(),
                });
            }
            let given = all.iter().find(|it| it.id == id).unwrap();
            assert!(given.expires >= Some(after(now, REUSE_MARGIN)) && all.len() <= 2);
        }
        let now = all[all.len() - 1].expires.unwrap() - 590_000;
        for (user, role, logged_in) in [
            ("an", "view", 0),
            ("ann", "cluster-admin", 0),
            ("ann", "view", now),
        ] {
            let id = id_for(&all, user, role, logged_in, now);
            assert!(all.iter().all(|it| it.id != id));
        }
    }
}
