//! `router registry limits`.

use clap::builder::RangedI64ValueParser;
use clap::{Args, Subcommand, value_parser};
use config::limits::MAX_LIMIT;
use daemon::table::table;
use registry_client::limits::{LimitsSpec, TenantLimits, Traffic, TrafficSpec};
use serde_json::json;

use super::ConnectionArgs;
use super::session::{Session, name};
use crate::cli::OK;

#[derive(Debug, Subcommand)]
pub(super) enum LimitsCommand {
    /// List the limits that are set in the registry
    List {
        /// List only this tenant's limits
        #[arg(long, value_name = "NAME", value_parser = name)]
        tenant: Option<String>,
    },
    /// Replace all limits of a tenant
    ///
    /// Limits apply on each router. For an option that is omitted, the default from router.yaml
    /// applies. Each route of the registry is an upstream of its own.
    Set(SetArgs),
    /// Remove the limits of a tenant, so that the defaults from router.yaml apply
    Delete {
        /// The tenant
        #[arg(value_parser = name)]
        tenant: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct SetArgs {
    /// The tenant
    #[arg(value_parser = name)]
    tenant: String,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct LimitArgs {
    /// Maximum active connections to endpoints
    #[arg(long, value_name = "N", value_parser = limit())]
    connections: Option<u32>,
    /// Maximum requests in flight
    #[arg(long, value_name = "N", value_parser = limit())]
    requests: Option<u32>,
    /// Maximum requests per second
    #[arg(long, value_name = "N", value_parser = limit())]
    requests_per_second: Option<u32>,
    /// Maximum active connections to the endpoints of each upstream
    #[arg(long, value_name = "N", value_parser = limit())]
    upstream_connections: Option<u32>,
    /// Maximum requests in flight to each upstream
    #[arg(long, value_name = "N", value_parser = limit())]
    upstream_requests: Option<u32>,
    /// Maximum requests per second to each upstream
    #[arg(long, value_name = "N", value_parser = limit())]
    upstream_requests_per_second: Option<u32>,
}

fn limit() -> RangedI64ValueParser<u32> {
    value_parser!(u32).range(1..=i64::from(MAX_LIMIT))
}

pub(super) fn run(command: &LimitsCommand, connection: &ConnectionArgs) -> anyhow::Result<u8> {
    let session = Session::open(connection)?;
    match command {
        LimitsCommand::List { tenant } => {
            let limits = session.ask(async |client| client.limits(tenant.as_deref()).await)?;
            session.print(&limits, || listed(&limits))?;
        }
        LimitsCommand::Set(SetArgs { tenant, limits }) => {
            let spec = limits.spec();
            let set = session.ask(async |client| client.put_limits(tenant, &spec).await)?;
            session.print(&set, || listed(std::slice::from_ref(&set)))?;
        }
        LimitsCommand::Delete { tenant } => {
            session.ask(async |client| client.delete_limits(tenant).await)?;
            session.print(&json!({"deleted": tenant}), || {
                format!("{tenant} has no limits in the registry\n")
            })?;
        }
    }
    Ok(OK)
}

impl LimitArgs {
    fn spec(&self) -> LimitsSpec {
        LimitsSpec {
            per_tenant: TrafficSpec {
                connections: self.connections,
                requests: self.requests,
                requests_per_second: self.requests_per_second,
            },
            per_upstream: TrafficSpec {
                connections: self.upstream_connections,
                requests: self.upstream_requests,
                requests_per_second: self.upstream_requests_per_second,
            },
        }
    }
}

fn listed(limits: &[TenantLimits]) -> String {
    let cell = |limit: Option<u32>| limit.map_or("default".to_owned(), |it| it.to_string());
    let row = |tenant: &str, scope: &str, it: Traffic| {
        [
            tenant.to_owned(),
            scope.to_owned(),
            cell(it.connections),
            cell(it.requests),
            cell(it.requests_per_second),
        ]
    };
    let rows = limits.iter().flat_map(|it| {
        [
            row(&it.tenant, "tenant", it.per_tenant),
            row(&it.tenant, "upstream", it.per_upstream),
        ]
    });
    table(
        ["TENANT", "PER", "CONNECTIONS", "REQUESTS", "REQUESTS/S"],
        rows,
    )
}
