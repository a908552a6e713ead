//! `/v2/service_instances/ID`.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use config::broker::Account;
use serde_json::{Value, json};

use super::accounts::Accounts;
use super::request::{Body, Call, check_id};
use super::response::{accepted, describe_in, polled};
use crate::api::catalog;
use crate::decisions::orders::{Change, Order};
use crate::decisions::patches::Schedule;
use crate::decisions::volumes;
use crate::driver::RestorePoint;
use crate::fleet::notices;
use crate::model::clock;
use crate::model::parameters::Parameters;
use crate::model::record::{Cluster, OperationKind, OperationState, Phase};
use crate::model::rejection::{Rejection, UNKNOWN_INSTANCE};
use crate::shared::Broker;
use crate::transactions::instances::{self, Ids};

pub(super) async fn provision(
    State(broker): State<Arc<Broker>>,
    Extension(accounts): Extension<Arc<Accounts>>,
    call: Call,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Rejection> {
    let body = Body::parse(body)?;
    body.check_service(&broker.plans)?;
    let space = body.required("space_guid")?;
    check_id(&space).map_err(|reason| Rejection::Invalid(format!("space_guid: {reason}")))?;
    let organization = body.required("organization_guid")?;
    Account::check_tenant(&organization)
        .map_err(|reason| Rejection::Invalid(format!("organization_guid {reason}")))?;
    body.asks_for_latest(&broker.plans)?;
    let order = Order {
        account: call.account.name.clone(),
        instance_id: call.instance_id,
        tenant: accounts.tenant_of_order(&call.account, organization),
        space,
        plan_id: body.required("plan_id")?,
        parameters: Parameters::parse(&body.parameters()?)?,
    };
    order
        .parameters
        .restore
        .as_deref()
        .map_or(Ok(()), check_id)?;
    order.parameters.check_for_new()?;
    call.query.require_async()?;
    let cluster = instances::provision(&broker, &order, Ids::Unique, &call.account.name).await?;
    let body = json!({"metadata": metadata(&cluster, &broker)});
    Ok(match cluster.phase {
        Phase::Running => Json(body).into_response(),
        _ => accepted(&cluster.operation, body),
    })
}

pub(super) async fn update(
    State(broker): State<Arc<Broker>>,
    call: Call,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Rejection> {
    let body = Body::parse(body)?;
    body.check_service(&broker.plans)?;
    let change = Change {
        plan_id: body.optional("plan_id")?,
        parameters: Parameters::parse(&body.parameters()?)?,
        upgrades: body.asks_for_latest(&broker.plans)?,
    };
    call.query.require_async()?;
    let cluster = instances::update(
        &broker,
        &call.account.name,
        &call.instance_id,
        &call.account.name,
        |_| change.clone(),
    )
    .await?;
    Ok(match cluster.operation.is_in_progress() {
        true => accepted(&cluster.operation, json!({})),
        false => Json(json!({})).into_response(),
    })
}

pub(super) async fn deprovision(
    State(broker): State<Arc<Broker>>,
    call: Call,
) -> Result<Response, Rejection> {
    call.query.require_ids()?;
    call.query.require_async()?;
    let cluster = instances::deprovision(
        &broker,
        &call.account.name,
        &call.instance_id,
        &call.account.name,
    )
    .await?;
    Ok(accepted(&cluster.operation, json!({})))
}

pub(super) async fn fetch(
    State(broker): State<Arc<Broker>>,
    call: Call,
) -> Result<Json<Value>, Rejection> {
    let mut transaction = broker.transaction();
    let cluster = instances::live(&mut transaction, &call.account.name, &call.instance_id).await?;
    let cluster = cluster.ok_or_else(|| Rejection::NotFound(UNKNOWN_INSTANCE.to_owned()))?;
    if cluster.phase != Phase::Running {
        return Err(Rejection::NotFound(
            "the instance is not provisioned: see its last_operation".to_owned(),
        ));
    }
    if cluster.operation.is_doing(OperationKind::Update) {
        return Err(Rejection::Busy);
    }
    instances::refresh_for_reader(transaction, &cluster).await;
    Ok(Json(json!({
        "service_id": broker.plans.service.id,
        "plan_id": cluster.shape.plan_id,
        "parameters": cluster.shape.parameters,
        "maintenance_info": catalog::maintenance_info(&cluster.release),
        "metadata": metadata(&cluster, &broker),
    })))
}

/// An extension of the specification.
pub(super) async fn restore_points(
    State(broker): State<Arc<Broker>>,
    call: Call,
) -> Result<Json<Value>, Rejection> {
    let cluster = instances::live(
        &mut broker.transaction(),
        &call.account.name,
        &call.instance_id,
    )
    .await?;
    let cluster = cluster.ok_or_else(|| Rejection::NotFound(UNKNOWN_INSTANCE.to_owned()))?;
    Ok(Json(
        json!({"restore_points": read_restore_points(&broker, &cluster).await?}),
    ))
}

pub(super) async fn read_restore_points(
    broker: &Broker,
    cluster: &Cluster,
) -> Result<Vec<RestorePoint>, Rejection> {
    let (driver, name) = (Arc::clone(&broker.driver), cluster.name.clone());
    let read = broker.point_readers.run(&cluster.tenant, move || {
        let points = driver.restore_points(&name);
        points.inspect_err(
            |error| tracing::error!(cluster = name, %error, "cannot list the restore points"),
        )
    });
    read.await
        .and_then(Result::ok)
        .ok_or(Rejection::Unavailable)
}

pub(super) async fn last_operation(
    State(broker): State<Arc<Broker>>,
    call: Call,
) -> Result<Response, Rejection> {
    let cluster = broker
        .transaction()
        .instance(&call.account.name, &call.instance_id)
        .await?;
    let cluster = cluster.ok_or_else(|| call.query.missing(UNKNOWN_INSTANCE))?;
    let mut known = [&cluster.operation].into_iter().chain(&cluster.history);
    let operation = known.find(|it| call.query.operation.as_ref().is_none_or(|id| *id == it.id));
    let operation = operation.ok_or_else(|| {
        Rejection::Invalid("the instance has no recent operation with this ID".to_owned())
    })?;
    let description = describe_in(&cluster, operation, broker.view.awaited(&cluster));
    let mut body = json!({"state": operation.state, "description": description});
    if let Value::String(description) = &mut body["description"] {
        description.extend(
            notices::of_data(&cluster, &broker.view.situation())
                .iter()
                .chain(notices::of_domains(&cluster))
                .map(|it| format!("; {it}")),
        );
    }
    if operation.state == OperationState::Failed && operation.kind != OperationKind::Create {
        body["instance_usable"] = json!(cluster.phase == Phase::Running);
        if operation.kind == OperationKind::Update {
            body["update_repeatable"] = json!(cluster.phase == Phase::Running);
        }
    }
    Ok(polled(operation, body))
}

fn metadata(cluster: &Cluster, broker: &Broker) -> Value {
    let (mut attributes, notices) = (
        json!({"cluster": cluster.name}),
        notices::all(cluster, &broker.view.situation()),
    );
    if cluster.volumes.backups.iter().all(|it| it.exists)
        && let Some(time) = volumes::oldest(cluster)
    {
        attributes["volumes_backed_up"] = json!(clock::rfc3339_seconds(time));
    }
    if let Some(schedule) = Schedule::of(cluster, &broker.config.maintenance) {
        attributes["security_updates"] = json!(format!("{} UTC", schedule.window));
    }
    if !notices.is_empty() {
        attributes["notices"] = json!(notices.join("; "));
    }
    json!({"attributes": attributes})
}
