//! Errors and operation states, as the specification spells them.

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::model::record::{
    Chore, Cluster, Operation, OperationKind, OperationState, VolumeRequest,
};
use crate::model::rejection::Rejection;

/// How long a platform should wait before it polls again.
const POLL_SECONDS: &str = "5";
const CANCELLING: &str = "Cancelling the update";
const PLATFORM_ADVICE: &str =
    "the cause is on the platform's side: try again later, or contact the operator";

pub(super) fn error(status: StatusCode, description: &str) -> Response {
    (status, Json(json!({"description": description}))).into_response()
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let (status, code) = match self {
            Self::Invalid(_) | Self::NoInstance => (StatusCode::BAD_REQUEST, None),
            Self::BodyTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, None),
            Self::NotFound(_) => (StatusCode::NOT_FOUND, None),
            Self::Gone(_) => (StatusCode::GONE, None),
            Self::Conflict(_) => (StatusCode::CONFLICT, None),
            Self::Unprocessable(_) => (StatusCode::UNPROCESSABLE_ENTITY, None),
            Self::Busy => (StatusCode::UNPROCESSABLE_ENTITY, Some("ConcurrencyError")),
            Self::AsyncRequired => (StatusCode::UNPROCESSABLE_ENTITY, Some("AsyncRequired")),
            Self::StaleCatalog => (
                StatusCode::UNPROCESSABLE_ENTITY,
                Some("MaintenanceInfoConflict"),
            ),
            Self::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, None),
        };
        let mut body = json!({"description": self.to_string()});
        if let Some(code) = code {
            body["error"] = json!(code);
        }
        (status, Json(body)).into_response()
    }
}

/// 202, with the operation to poll.
pub(super) fn accepted(operation: &Operation, mut body: Value) -> Response {
    body["operation"] = json!(operation.id);
    (StatusCode::ACCEPTED, Json(body)).into_response()
}

/// The body of a binding's `last_operation`.
pub(super) fn state(operation: &Operation) -> Value {
    json!({"state": operation.state, "description": describe(operation, None, None)})
}

/// What one of a cluster's operations is doing, or its result. The one in progress is queued behind `awaited`.
pub(super) fn describe_in(
    cluster: &Cluster,
    operation: &Operation,
    awaited: Option<Chore>,
) -> String {
    let request = cluster.volumes.request.as_ref();
    let request = request.filter(|_| operation.id == cluster.operation.id);
    let progress = match request {
        Some(_) => cluster.volumes.progress.as_deref(),
        None => cluster.progress.as_deref(),
    };
    let [doing, _] = titles(operation, request);
    match (awaited, &operation.lock_wait, progress) {
        _ if !operation.is_in_progress() || operation.cancelled_by.is_some() => {
            describe(operation, request, progress)
        }
        (Some(chore), ..) => format!("{doing}: waiting for {} to finish", for_tenant(chore)),
        (None, Some(lock), None) => format!("{doing}: waiting while {}", lock.holder.for_tenant()),
        _ => describe(operation, request, progress),
    }
}

fn for_tenant(chore: Chore) -> &'static str {
    match chore {
        Chore::Replace => "the replacement of a host",
        Chore::Repair => "a repair of the cluster",
        Chore::Upgrade => "an upgrade of the cluster",
        _ if chore.is_backup() => "a scheduled backup",
        _ => "maintenance of the cluster",
    }
}

/// What an operation does, and what it has done.
fn titles(operation: &Operation, request: Option<&VolumeRequest>) -> [&'static str; 2] {
    let (doing, done) = match operation.kind {
        OperationKind::Create => ("Creating the cluster", "The cluster is ready"),
        OperationKind::Update => ("Updating the cluster", "The cluster is updated"),
        OperationKind::Delete => ("Deleting the cluster", "The cluster is deleted"),
        OperationKind::Bind => ("Issuing the kubeconfig", "The kubeconfig is ready"),
        OperationKind::Unbind => ("Revoking the kubeconfig", "The kubeconfig is revoked"),
    };
    request.map_or([doing, done], VolumeRequest::titles)
}

pub(super) fn describe(
    operation: &Operation,
    request: Option<&VolumeRequest>,
    progress: Option<&str>,
) -> String {
    let [doing, done] = titles(operation, request);
    let Some(failure) = &operation.failure else {
        return match (operation.state, &operation.cancelled_by) {
            (OperationState::Succeeded, _) => done.to_owned(),
            (OperationState::Failed, _) => format!("{doing} was cancelled by a delete"),
            (OperationState::InProgress, Some(_)) => CANCELLING.to_owned(),
            (OperationState::InProgress, None) => progress.unwrap_or(doing).to_owned(),
        };
    };
    let mut cause = failure.for_tenant();
    // A step's text starts with the title of the operation.
    let step = operation
        .failed_step
        .as_deref()
        .and_then(|it| it.split_once(": "));
    if let Some((_, step)) = step.filter(|_| !failure.is_tenants()) {
        cause = format!("{cause} while {step}");
    }
    match (operation.state, &operation.cancelled_by, progress) {
        (OperationState::Succeeded, ..) => done.to_owned(),
        (OperationState::Failed, Some(user), _) => format!("{doing} was cancelled by {user}"),
        (OperationState::Failed, ..) if failure.is_tenants() => format!("{doing} failed: {cause}"),
        (OperationState::Failed, ..) => format!("{doing} failed: {cause}; {PLATFORM_ADVICE}"),
        (OperationState::InProgress, Some(_), _) => CANCELLING.to_owned(),
        (OperationState::InProgress, None, Some(progress)) => {
            format!("{progress}; attempt {} failed: {cause}", operation.failures)
        }
        (OperationState::InProgress, None, None) => format!("{doing}: {cause}; retrying"),
    }
}

pub(super) fn polled(operation: &Operation, body: Value) -> Response {
    let retry = operation
        .is_in_progress()
        .then_some([(RETRY_AFTER, POLL_SECONDS)]);
    (retry, Json(body)).into_response()
}
