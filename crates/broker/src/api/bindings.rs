//! `/v2/service_instances/ID/service_bindings/ID`.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};

use super::request::{Body, Call};
use super::response::{accepted, describe, error, polled, state};
use crate::driver::Credentials;
use crate::model::clock::rfc3339;
use crate::model::parameters::Access;
use crate::model::record::{Binding, Operation, OperationKind};
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::transactions::bindings::{self, Address, UNKNOWN, Wanted};

/// How long a request waits for its result. Cloud Foundry fails the delete of an app or an instance if an unbind responds with 202.
fn timeout(call: &Call) -> Duration {
    Duration::from_secs(if call.query.accepts_incomplete { 8 } else { 25 })
}

/// The response if the operation is slow or has failed. After a 5xx, a platform deletes the binding.
fn unfinished(call: &Call, operation: &Operation) -> Response {
    if call.query.accepts_incomplete {
        return accepted(operation, json!({}));
    }
    let description = describe(operation, None, None);
    error(
        StatusCode::SERVICE_UNAVAILABLE,
        &format!("{description}. Try again later"),
    )
}

fn address(call: &Call) -> Address<'_> {
    Address {
        account: &call.account.name,
        instance_id: &call.instance_id,
        binding_id: &call.binding_id,
    }
}

pub(super) async fn bind(
    State(broker): State<Arc<Broker>>,
    call: Call,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Rejection> {
    let body = Body::parse(body)?;
    let wanted = match body.optional("predecessor_binding_id")? {
        Some(id) => Wanted::Rotation(id),
        None => {
            body.check_service(&broker.plans)?;
            body.required("plan_id")?;
            let lifetime = match body.is_for_application()? {
                true => broker.plans.service.application_binding_lifetime,
                false => broker.plans.service.binding_lifetime,
            };
            Wanted::Access(Access::parse(&body.parameters()?, lifetime)?)
        }
    };
    let binding = bindings::bind(&broker, &address(&call), &wanted, None).await?;
    if binding.encrypted.is_some() {
        return Ok(credentials(broker, binding).await?.into_response());
    }
    let current = bindings::wait(&broker, &binding, timeout(&call)).await?;
    let current = current.filter(|it| it.operation.id == binding.operation.id);
    let binding = current.ok_or(Rejection::Busy)?;
    Ok(match binding.encrypted {
        Some(_) => (StatusCode::CREATED, credentials(broker, binding).await?).into_response(),
        None => unfinished(&call, &binding.operation),
    })
}

pub(super) async fn unbind(
    State(broker): State<Arc<Broker>>,
    call: Call,
) -> Result<Response, Rejection> {
    call.query.require_ids()?;
    let binding = bindings::unbind(&broker, &address(&call)).await?;
    Ok(
        match bindings::wait(&broker, &binding, timeout(&call)).await? {
            Some(it) if it.credential == binding.credential => unfinished(&call, &it.operation),
            _ => Json(json!({})).into_response(),
        },
    )
}

pub(super) async fn fetch(
    State(broker): State<Arc<Broker>>,
    call: Call,
) -> Result<Json<Value>, Rejection> {
    let binding = bindings::find(&mut broker.transaction(), &address(&call)).await?;
    let binding = binding.filter(|it| !it.operation.is_doing(OperationKind::Unbind));
    credentials(
        broker,
        binding.ok_or_else(|| Rejection::NotFound(UNKNOWN.to_owned()))?,
    )
    .await
}

pub(super) async fn last_operation(
    State(broker): State<Arc<Broker>>,
    call: Call,
) -> Result<Response, Rejection> {
    let binding = bindings::find(&mut broker.transaction(), &address(&call)).await?;
    let operation = binding
        .ok_or_else(|| call.query.missing(UNKNOWN))?
        .operation;
    if call.query.operation.is_none_or(|id| id == operation.id) {
        return Ok(polled(&operation, state(&operation)));
    }
    match operation.kind {
        OperationKind::Unbind => Ok(Json(
            json!({"state": "failed", "description": "The binding is being deleted"}),
        )
        .into_response()),
        _ => Err(Rejection::Invalid(
            "the binding has no operation with this ID".to_owned(),
        )),
    }
}

pub(super) async fn decrypt(
    broker: Arc<Broker>,
    binding: &Binding,
) -> Result<Credentials, Rejection> {
    let (Some(encrypted), Some(expires)) = (binding.encrypted.clone(), binding.expires) else {
        return Err(Rejection::NotFound(
            "the binding has no credentials: see its last_operation".to_owned(),
        ));
    };
    let decrypt = move || {
        anyhow::Ok(serde_json::from_slice::<Credentials>(
            &broker.key.decrypt(&encrypted)?,
        )?)
    };
    let decrypted = tokio::task::spawn_blocking(decrypt).await;
    let credentials = decrypted.map_err(Into::into).flatten().map_err(|error| {
        tracing::error!(
            cluster = binding.cluster,
            error = format!("{error:#}"),
            "cannot decrypt a binding"
        );
        Rejection::NotFound(
            "the binding's credentials cannot be decrypted: create a new binding".to_owned(),
        )
    })?;
    Ok(Credentials {
        expires,
        ..credentials
    })
}

async fn credentials(broker: Arc<Broker>, binding: Binding) -> Result<Json<Value>, Rejection> {
    let credentials = decrypt(broker, &binding).await?;
    let expires = credentials.expires;
    // With a fifth of the lifetime left. The API server may have shortened it.
    let renew_before = expires - expires.saturating_sub(binding.operation.started) / 5;
    Ok(Json(json!({
        "credentials": credentials,
        "parameters": binding.access.parameters(),
        "metadata": {"expires_at": timestamp(expires), "renew_before": timestamp(renew_before)},
    })))
}

/// The specification's pattern has one decimal: `2026-12-31T23:59:59.0Z`.
fn timestamp(moment: u64) -> String {
    format!("{:.21}Z", rfc3339(moment))
}
