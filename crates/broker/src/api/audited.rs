//! Keeps an old store from taking orders, and from reporting as gone what it merely does not know.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;

use super::request::Call;
use crate::model::record::Phase;
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::state::auditor::Auditor;

pub(super) async fn audited(
    State((broker, auditor)): State<(Arc<Broker>, Arc<Auditor>)>,
    call: Call,
    request: Request,
    next: Next,
) -> Result<Response, Rejection> {
    let is_change = !request.method().is_safe();
    if is_change || !call.binding_id.is_empty() {
        auditor.confirm(&broker.store).await.map_err(unavailable)?;
    }
    let response = next.run(request).await;
    let status = response.status();
    if is_change && status.is_success() {
        auditor.record_change(&broker.store).await;
    }
    if ![StatusCode::NOT_FOUND, StatusCode::GONE].contains(&status) {
        return Ok(response);
    }
    let is_complete = auditor.confirm(&broker.store).await.map_err(unavailable)?;
    if is_complete || status == StatusCode::NOT_FOUND {
        return Ok(response);
    }
    // A deleted cluster has no bindings, and the poll of an unbind has no other way to succeed.
    match broker.transaction().instance(&call.account.name, &call.instance_id).await? {
        Some(cluster) if cluster.phase == Phase::Deleted || !is_change => Ok(response),
        _ => Err(Rejection::Unprocessable(
            "the broker's records were restored from a backup and lack this ID, which may still exist: contact the operator".to_owned(),
        )),
    }
}

pub(super) fn unavailable(error: anyhow::Error) -> Rejection {
    tracing::error!(error = format!("{error:#}"), "cannot serve a request");
    Rejection::Unavailable
}
