//! `router registry owner`.

use clap::Subcommand;
use daemon::table::table;
use registry_client::owners::TenantOwner;
use serde_json::json;

use super::ConnectionArgs;
use super::session::{Session, name};
use crate::cli::OK;

#[derive(Debug, Subcommand)]
pub(super) enum OwnerCommand {
    /// List the tenants that have an owner
    List {
        /// List only this tenant's owner
        #[arg(long, value_name = "NAME", value_parser = name)]
        tenant: Option<String>,
    },
    /// Set the owner of a tenant
    ///
    /// All tenants of one owner have one share of each router, of the TCP ports and of the ACME
    /// orders. A broker sets the owners of its own clusters.
    Set {
        /// The tenant
        #[arg(value_parser = name)]
        tenant: String,
        /// The owner's name
        owner: String,
    },
    /// Remove the owner of a tenant, so that it has shares of its own
    Delete {
        /// The tenant
        #[arg(value_parser = name)]
        tenant: String,
    },
}

pub(super) fn run(command: &OwnerCommand, connection: &ConnectionArgs) -> anyhow::Result<u8> {
    let session = Session::open(connection)?;
    match command {
        OwnerCommand::List { tenant } => {
            let owners = session.ask(async |client| client.owners(tenant.as_deref()).await)?;
            session.print(&owners, || listed(&owners))?;
        }
        OwnerCommand::Set { tenant, owner } => {
            let set = session.ask(async |client| client.put_owner(tenant, owner).await)?;
            session.print(&set, || listed(std::slice::from_ref(&set)))?;
        }
        OwnerCommand::Delete { tenant } => {
            session.ask(async |client| client.delete_owner(tenant).await)?;
            session.print(&json!({"deleted": tenant}), || {
                format!("{tenant} has no owner\n")
            })?;
        }
    }
    Ok(OK)
}

fn listed(owners: &[TenantOwner]) -> String {
    let rows = owners
        .iter()
        .map(|it| [it.tenant.clone(), it.owner.clone()]);
    table(["TENANT", "OWNER"], rows)
}
