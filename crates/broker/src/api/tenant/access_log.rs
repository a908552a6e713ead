//! `/v1/accounts/ACCOUNT/clusters/NAME/logs`. The broker keeps no lines: each request asks the routers.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use config::error::quoted;
use config::net::HostName;
use serde::Deserialize;
use tenant_api::{AccessLog, Role};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout};

use super::access::{ClusterPath, Viewer};
use super::error::Error;
use super::{Api, reports};
use crate::decisions::access_log;
use crate::model::access_log::{Cursor, LogQuery};
use crate::model::rejection::Rejection;
use crate::shared::Shares;

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;
/// A tenant may have this many queries at once, and each counts for at least [`MIN_QUERY_TIME`]. That allows 20 a second.
const QUERIES_PER_TENANT: usize = 4;
const MIN_QUERY_TIME: Duration = Duration::from_millis(200);
/// How long a further query waits for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// The turns of each tenant's readers, so that they cannot occupy the broker's threads or the routers.
pub(super) struct Readers(Shares);

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Filter {
    /// The `cursor` of the previous response, to get only later requests
    cursor: Option<String>,
    /// Only requests for this host name
    host: Option<String>,
    /// Only responses with this status, such as `404`, `5xx` or `400-599`
    status: Option<String>,
    /// The most requests to return, from 0 to 1000. Default: 100
    limit: Option<usize>,
}

/// Reads the routers' access log for a cluster
///
/// Each router keeps a cluster's most recent requests in memory, and its errors apart from the others. To follow the log, repeat
/// the request each second with the `cursor` of the last response.
#[utoipa::path(get, path = "/v1/accounts/{account}/clusters/{name}/logs", tag = "clusters", params(ClusterPath, Filter), security(("session" = ["viewer"])),
    responses((status = 200, body = AccessLog), Error))]
pub(super) async fn get_access_log(
    State(api): State<Arc<Api>>,
    Viewer(member): Viewer,
    filter: Result<Query<Filter>, QueryRejection>,
) -> Result<Json<AccessLog>, Error> {
    let Query(filter) = filter.map_err(|it| Rejection::Invalid(it.body_text()))?;
    let cluster = member.cluster(&mut api.broker.transaction()).await?;
    let query = filter.into_query(cluster.name.clone())?;
    let turn = api.log_readers.turn(member.tenant()).await?;
    let earliest_end = Instant::now() + MIN_QUERY_TIME;
    let (broker, is_admin) = (Arc::clone(&api.broker), member.role == Role::Admin);
    // The turn outlasts a client that disconnects.
    let read = tokio::task::spawn_blocking(move || {
        let logs = broker.driver.access_log(&query);
        broker.runtime.spawn(async move {
            sleep_until(earliest_end).await;
            drop(turn);
        });
        let mut log = access_log::merge(&query, logs, &reports::api_host(&cluster));
        let probe = reports::probe_host(&cluster);
        log.requests.retain(|it| it.host != probe);
        log.hosts.retain(|it| it.host != probe);
        if !is_admin {
            access_log::remove_queries(&mut log);
        }
        log
    });
    Ok(Json(read.await.map_err(|_| Rejection::Unavailable)?))
}

impl Filter {
    fn into_query(self, cluster: String) -> Result<LogQuery, Rejection> {
        let invalid = |name: &str, value: &str, expected: &str| {
            Rejection::Invalid(format!("{name}: {} is not {expected}", quoted(value)))
        };
        let cursor = self.cursor.unwrap_or_default();
        let host = self
            .host
            .map(|it| HostName::parse(&it).map_err(|_| invalid("host", &it, "a host name")));
        let statuses = self.status.map(|it| {
            access_log::parse_statuses(&it)
                .ok_or_else(|| invalid("status", &it, "a status such as 404, 5xx or 400-599"))
        });
        let limit = self.limit.unwrap_or(DEFAULT_LIMIT);
        if limit > MAX_LIMIT {
            return Err(Rejection::Invalid(format!(
                "limit: must be at most {MAX_LIMIT}"
            )));
        }
        Ok(LogQuery {
            cluster,
            cursor: Cursor::parse(&cursor)
                .ok_or_else(|| invalid("cursor", &cursor, "the cursor of a response"))?,
            host: host.transpose()?.map(|it| it.to_string()),
            statuses: statuses.transpose()?.unwrap_or(0..=u16::MAX),
            limit,
        })
    }
}

impl Default for Readers {
    fn default() -> Self {
        Self(Shares::new(QUERIES_PER_TENANT))
    }
}

impl Readers {
    async fn turn(&self, tenant: &str) -> Result<OwnedSemaphorePermit, Error> {
        let turn = timeout(QUEUE_TIMEOUT, self.0.of(tenant).acquire_owned()).await;
        turn.ok()
            .and_then(Result::ok)
            .ok_or_else(|| Error::too_many("of your users are reading access logs", 1))
    }
}
