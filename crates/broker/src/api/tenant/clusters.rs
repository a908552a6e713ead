//! `/v1/plans` and `/v1/accounts/ACCOUNT/clusters`.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use config::error::quoted;
use config::net::HostName;
use config::net::kinds::check_label;
use serde::Deserialize;
use serde_json::json;
use tenant_api::{
    Cluster, Clusters, Plans, Role, Traffic, TrafficRange, Undelete, Update, Usage, Volumes,
};

use super::access::{Admin, ClusterPath, Member, Viewer};
use super::error::{Body, Error};
use super::{Api, redaction, reports};
use crate::api::instances::read_restore_points;
use crate::decisions::health;
use crate::decisions::orders::{Change, Order};
use crate::model::clock;
use crate::model::parameters::{Parameters, invalid};
use crate::model::record::{self, Phase};
use crate::model::rejection::Rejection;
use crate::storage::view;
use crate::transactions::instances::{self, Ids};

type Reply = Result<Json<Cluster>, Error>;

/// Lists the plans
#[utoipa::path(get, path = "/v1/plans", tag = "clusters", responses((status = 200, body = Plans), Error))]
pub(super) async fn list_plans(State(api): State<Arc<Api>>) -> Json<Plans> {
    Json(reports::plans(
        &api.broker.plans,
        api.broker.latest_features(),
    ))
}

/// Lists an account's clusters
#[utoipa::path(get, path = "/v1/accounts/{account}/clusters", tag = "clusters",
    params(("account" = String, Path, description = "The account's name", example = "acme")),
    responses((status = 200, body = Clusters), Error))]
pub(super) async fn list_clusters(
    State(api): State<Arc<Api>>,
    member: Member,
) -> Result<Json<Clusters>, Error> {
    let (broker, account, tenant) = (&api.broker, &member.account.name, member.tenant());
    if !view::wait_until(|| broker.view.is_following()).await {
        return Err(Rejection::Unavailable.into());
    }
    let mut all = broker
        .view
        .clusters_where(|it| it.account == *account || it.tenant == tenant);
    let mut used = Usage::default();
    for hosts in all
        .iter()
        .filter(|it| it.tenant == tenant)
        .filter_map(|it| it.usage())
    {
        used.clusters += usize::from(hosts > 0);
        used.hosts += hosts;
    }
    all.retain(|it| it.account == *account && it.usage().is_some());
    all.sort_unstable_by(|a, b| a.instance_id.cmp(&b.instance_id));
    let (at, quota) = (broker.view.situation(), broker.config.quota_of(tenant));
    Ok(Json(Clusters {
        clusters: all
            .iter()
            .filter_map(|it| {
                let role = member.roles.for_cluster(&it.instance_id)?;
                let summary = reports::summary(it, broker.view.awaited(it), &broker.plans, &at);
                Some(redaction::summary(summary, role))
            })
            .collect(),
        quota: Usage {
            clusters: quota.clusters,
            hosts: quota.hosts,
        },
        used,
    }))
}

/// Reads a cluster
///
/// If its last health check is older than 30 seconds, this starts one.
#[utoipa::path(get, path = "/v1/accounts/{account}/clusters/{name}", tag = "clusters", params(ClusterPath),
    responses((status = 200, body = Cluster), Error))]
pub(super) async fn get_cluster(State(api): State<Arc<Api>>, member: Member) -> Reply {
    let mut transaction = api.broker.transaction();
    let cluster = member.cluster(&mut transaction).await?;
    if cluster.phase == Phase::Running && !cluster.operation.is_in_progress() {
        instances::refresh_for_reader(transaction, &cluster).await;
    }
    api.reply(&member, &cluster)
}

/// Orders a cluster
///
/// Poll the cluster until its operation has ended. A deleted cluster of the same name is renamed to `NAME.ID`.
#[utoipa::path(put, path = "/v1/accounts/{account}/clusters/{name}", tag = "clusters", params(ClusterPath), security(("session" = ["admin"])),
    request_body = tenant_api::Order, responses((status = 200, body = Cluster), Error))]
pub(super) async fn create_cluster(
    State(api): State<Arc<Api>>,
    Admin(member): Admin,
    Body(body): Body<tenant_api::Order>,
) -> Reply {
    check_name(&member.name)?;
    let parameters = Parameters::parse(&body.parameters)?;
    parameters.check_for_new()?;
    if parameters.restore.is_some() {
        return Err(invalid("restore", "undelete the cluster instead").into());
    }
    let order = Order {
        account: member.account.name.clone(),
        instance_id: member.name.clone(),
        tenant: member.tenant().to_owned(),
        space: member.account.name.clone(),
        plan_id: api
            .plan_id(body.plan)?
            .unwrap_or_else(|| api.broker.plans.plans[0].id.clone()),
        parameters,
    };
    match instances::provision(&api.broker, &order, Ids::Reusable, &member.user.label()).await {
        Err(Rejection::Conflict(_)) => {
            let reason = format!(
                "the cluster {} exists, and was ordered with other settings: update it, or choose another name",
                member.name
            );
            Err(Rejection::Conflict(reason).into())
        }
        result => api.reply(&member, &result?),
    }
}

/// Scales, upgrades or reconfigures a cluster, or backs up or restores its volumes
///
/// If the response has no operation in progress, no host had to change.
#[utoipa::path(patch, path = "/v1/accounts/{account}/clusters/{name}", tag = "clusters", params(ClusterPath), security(("session" = ["admin"])),
    request_body = Update, responses((status = 200, body = Cluster), Error))]
pub(super) async fn update_cluster(
    State(api): State<Arc<Api>>,
    Admin(member): Admin,
    Body(body): Body<Update>,
) -> Reply {
    let change = Change {
        plan_id: api.plan_id(body.plan)?,
        parameters: Parameters::parse(&body.parameters)?,
        upgrades: body.upgrade,
    };
    api.update(&member, |_| change.clone()).await
}

/// Cancels the update in progress
///
/// Poll the cluster until the operation has ended. Its parameters are then the earlier ones, and the broker returns the hosts to
/// them. An upgrade that has begun is completed later, because Kubernetes cannot be downgraded.
#[utoipa::path(post, path = "/v1/accounts/{account}/clusters/{name}/cancel", tag = "clusters", params(ClusterPath), security(("session" = ["admin"])),
    responses((status = 200, body = Cluster), Error))]
pub(super) async fn cancel_update(State(api): State<Arc<Api>>, Admin(member): Admin) -> Reply {
    member.live_cluster(&mut api.broker.transaction()).await?;
    let user = member.user.label();
    api.reply(
        &member,
        &instances::cancel(&api.broker, &member.account.name, &member.name, &user).await?,
    )
}

/// Deletes a cluster
#[utoipa::path(delete, path = "/v1/accounts/{account}/clusters/{name}", tag = "clusters", params(ClusterPath), security(("session" = ["admin"])),
    responses((status = 200, body = Cluster), Error))]
pub(super) async fn delete_cluster(State(api): State<Arc<Api>>, Admin(member): Admin) -> Reply {
    match instances::deprovision(
        &api.broker,
        &member.account.name,
        &member.name,
        &member.user.label(),
    )
    .await
    {
        Err(Rejection::Gone(_)) => api.reply(
            &member,
            &member.cluster(&mut api.broker.transaction()).await?,
        ),
        result => api.reply(&member, &result?),
    }
}

/// Restores a deleted cluster from a backup
#[utoipa::path(post, path = "/v1/accounts/{account}/clusters/{name}/undelete", tag = "clusters", params(ClusterPath), security(("session" = ["admin"])),
    request_body = Undelete, responses((status = 200, body = Cluster), Error))]
pub(super) async fn undelete_cluster(
    State(api): State<Arc<Api>>,
    Admin(member): Admin,
    Body(body): Body<Undelete>,
) -> Reply {
    if let Some(name) = &body.name {
        check_name(name)?;
        member.require(Role::Admin, name)?;
    }
    let (name, mut transaction) = (
        body.name.unwrap_or_else(|| member.name.clone()),
        api.broker.transaction(),
    );
    let deleted = match member.cluster(&mut transaction).await {
        Ok(cluster) => cluster,
        // An earlier request may have renamed it.
        Err(missing) => {
            let renamed = transaction.instance(&member.account.name, &name).await?;
            renamed
                .filter(|it| it.order.1.restore.as_ref() == Some(&member.name))
                .ok_or(missing)?
        }
    };
    let order = Order {
        account: deleted.account,
        instance_id: name.clone(),
        tenant: deleted.tenant,
        space: deleted.space.unwrap_or_else(|| member.account.name.clone()),
        plan_id: api.plan_id(body.plan)?.unwrap_or(deleted.shape.plan_id),
        parameters: Parameters {
            restore: Some(member.name.clone()),
            backup: body.backup,
            ..Parameters::default()
        },
    };
    match instances::provision(&api.broker, &order, Ids::Reusable, &member.user.label()).await {
        Err(Rejection::Conflict(_)) => {
            let reason = format!("the cluster {} exists and is not deleted", quoted(&name));
            Err(Rejection::Conflict(reason).into())
        }
        result => api.reply(&member, &result?),
    }
}

/// Adds a domain
///
/// When the operation has ended, the cluster lists the DNS records to create.
#[utoipa::path(put, path = "/v1/accounts/{account}/clusters/{name}/domains/{domain}", tag = "domains", security(("session" = ["admin"])),
    params(ClusterPath, ("domain" = String, Path, description = "A host name", example = "www.shop.example")),
    responses((status = 200, body = Cluster), Error))]
pub(super) async fn add_domain(State(api): State<Arc<Api>>, Admin(member): Admin) -> Reply {
    let domain = host_name(&member.item)?;
    api.update(&member, |cluster| {
        let mut domains = reports::domains(cluster);
        if !domains.contains(&domain) {
            domains.push(domain.clone());
        }
        with_domains(&domains)
    })
    .await
}

/// Removes a domain
#[utoipa::path(delete, path = "/v1/accounts/{account}/clusters/{name}/domains/{domain}", tag = "domains", security(("session" = ["admin"])),
    params(ClusterPath, ("domain" = String, Path, description = "A host name", example = "www.shop.example")),
    responses((status = 200, body = Cluster), Error))]
pub(super) async fn remove_domain(State(api): State<Arc<Api>>, Admin(member): Admin) -> Reply {
    let domain = host_name(&member.item)?;
    let cluster = member.live_cluster(&mut api.broker.transaction()).await?;
    if !reports::domains(&cluster).contains(&domain) && !cluster.operation.is_in_progress() {
        return Err(Rejection::NotFound(format!("the cluster has no domain {domain}")).into());
    }
    api.update(&member, |cluster| {
        let mut domains = reports::domains(cluster);
        domains.retain(|it| *it != domain);
        with_domains(&domains)
    })
    .await
}

/// Lists a cluster's volumes and their restore points
#[utoipa::path(get, path = "/v1/accounts/{account}/clusters/{name}/volumes", tag = "volumes", params(ClusterPath), security(("session" = ["viewer"])),
    responses((status = 200, body = Volumes), Error))]
pub(super) async fn list_volumes(
    State(api): State<Arc<Api>>,
    Viewer(member): Viewer,
) -> Result<Json<Volumes>, Error> {
    let mut transaction = api.broker.transaction();
    let cluster = member.cluster(&mut transaction).await?;
    let is_stale = cluster.phase == Phase::Running
        && !cluster.operation.is_in_progress()
        && health::is_old_for_reader(&cluster, clock::now());
    if is_stale {
        instances::refresh_for_reader(transaction, &cluster).await;
    }
    let points = read_restore_points(&api.broker, &cluster).await?;
    Ok(Json(reports::volumes(&cluster, points, is_stale)))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TrafficQuery {
    /// Default: `hour`
    #[serde(default)]
    range: TrafficRange,
}

/// Reads a cluster's requests, errors and latency
#[utoipa::path(get, path = "/v1/accounts/{account}/clusters/{name}/traffic", tag = "clusters", params(ClusterPath, TrafficQuery), security(("session" = ["viewer"])),
    responses((status = 200, body = Traffic), Error))]
pub(super) async fn get_traffic(
    State(api): State<Arc<Api>>,
    Viewer(member): Viewer,
    query: Result<Query<TrafficQuery>, QueryRejection>,
) -> Result<Json<Traffic>, Error> {
    let range = query
        .map_err(|it| Rejection::Invalid(it.body_text()))?
        .range;
    let cluster = member.cluster(&mut api.broker.transaction()).await?;
    Ok(Json(api.broker.traffic().of(
        &cluster.name,
        range,
        clock::now(),
    )))
}

impl Api {
    fn reply(&self, member: &Member, cluster: &record::Cluster) -> Reply {
        let report = reports::cluster(
            cluster,
            self.broker.view.awaited(cluster),
            &self.broker.plans,
            &self.broker.view.situation(),
        );
        Ok(Json(redaction::cluster(report, member.role)))
    }

    async fn update(&self, member: &Member, change: impl Fn(&record::Cluster) -> Change) -> Reply {
        member.live_cluster(&mut self.broker.transaction()).await?;
        self.reply(
            member,
            &instances::update(
                &self.broker,
                &member.account.name,
                &member.name,
                &member.user.label(),
                change,
            )
            .await?,
        )
    }

    fn plan_id(&self, name: Option<String>) -> Result<Option<String>, Rejection> {
        let (Some(name), plans) = (name, &self.broker.plans.plans) else {
            return Ok(None);
        };
        let plan = plans.iter().find(|it| it.name == name).ok_or_else(|| {
            let names = Vec::from_iter(plans.iter().map(|it| it.name.as_str()));
            Rejection::Invalid(format!(
                "there is no plan {}: choose {}",
                quoted(&name),
                names.join(" or ")
            ))
        })?;
        Ok(Some(plan.id.clone()))
    }
}

fn check_name(name: &str) -> Result<(), Rejection> {
    check_label(name).map_err(|reason| Rejection::Invalid(reason.to_string()))
}

fn host_name(text: &str) -> Result<String, Rejection> {
    let name = HostName::parse(text).map_err(|reason| Rejection::Invalid(reason.to_string()))?;
    Ok(name.to_string())
}

fn with_domains(domains: &[String]) -> Change {
    let mut change = Change::default();
    change
        .parameters
        .settings
        .0
        .insert("domains".to_owned(), json!(domains));
    change
}
