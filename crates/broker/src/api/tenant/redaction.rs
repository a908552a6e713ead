//! What each role sees of a cluster. Pure.
//!
//! A member may have rights in one namespace only, so it gets nothing that can name the workloads, claims or people of another.
//! The structs are built field by field, so that a new field does not compile until it is decided on.

use tenant_api::{Cluster, Operation, Parameters, Role, Summary};

pub(super) fn summary(full: Summary, role: Role) -> Summary {
    if role > Role::Member {
        return full;
    }
    Summary {
        name: full.name,
        id: full.id,
        plan: full.plan,
        state: full.state,
        kubernetes: full.kubernetes,
        upgrade: full.upgrade,
        workers: full.workers,
        size: full.size,
        operation: Operation {
            id: full.operation.id,
            state: full.operation.state,
            description: "Only viewers and administrators see the details.".to_owned(),
            started: full.operation.started,
            request: None,
            requested_by: None,
            failure: None,
            cancellable: false,
        },
        notices: Vec::new(),
        restorable_until: full.restorable_until,
    }
}

pub(super) fn cluster(mut full: Cluster, role: Role) -> Cluster {
    full.role = Some(role.into());
    if role > Role::Member {
        return full;
    }
    Cluster {
        summary: summary(full.summary, role),
        api: full.api,
        apps: full.apps,
        parameters: Parameters::new(),
        checked: full.checked,
        nodes: Vec::new(),
        domains: Vec::new(),
        backups: Vec::new(),
        history: Vec::new(),
        undelete_seconds: full.undelete_seconds,
        applications: None,
        security_updates: full.security_updates,
        role: full.role,
    }
}
