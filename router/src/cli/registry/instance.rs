//! `router registry instance`.

use clap::{Args, Subcommand};
use daemon::table::table;
use registry_client::DEADLINE;
use registry_client::types::Instance;
use serde_json::json;

use super::ConnectionArgs;
use super::session::{Session, name};
use crate::cli::OK;

#[derive(Debug, Subcommand)]
pub(super) enum InstanceCommand {
    /// List the instances that announce routes, and the credential each one uses
    List(ListArgs),
    /// Withdraw all routes of an instance immediately
    ///
    /// A registrar that is still running with a valid credential will announce them again.
    Withdraw(WithdrawArgs),
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// List only this tenant's instances
    #[arg(long, value_name = "NAME", value_parser = name)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct WithdrawArgs {
    /// Tenant that owns the instance
    #[arg(value_parser = name)]
    tenant: String,
    /// Instance name, as shown by `list`
    #[arg(value_parser = name)]
    instance: String,
}

pub(super) fn run(command: &InstanceCommand, connection: &ConnectionArgs) -> anyhow::Result<u8> {
    let session = Session::open(connection)?;
    match command {
        InstanceCommand::List(args) => {
            let tenant = args.tenant.as_deref();
            let instances = session.ask(async |client| client.instances(tenant).await)?;
            session.print(&instances, || listed(&instances))?;
        }
        InstanceCommand::Withdraw(WithdrawArgs { tenant, instance }) => {
            session.ask(async |client| client.withdraw(tenant, instance, DEADLINE).await)?;
            let withdrawn = json!({"tenant": tenant, "withdrawn": instance});
            session.print(&withdrawn, || {
                format!("withdrew all routes of instance {instance} of tenant {tenant}\n")
            })?;
        }
    }
    Ok(OK)
}

fn listed(instances: &[Instance]) -> String {
    let row = |instance: &Instance| {
        [
            instance.tenant.clone(),
            instance.instance.clone(),
            format!("{} s", instance.ttl),
            instance.credential.clone(),
            instance.hosts.join(","),
        ]
    };
    table(
        ["TENANT", "INSTANCE", "TTL", "CREDENTIAL", "HOSTS"],
        instances.iter().map(row),
    )
}
