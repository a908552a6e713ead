//! `router registry client-ca`.

use clap::Subcommand;

use super::ConnectionArgs;
use super::session::{Session, name};
use crate::cli::OK;

#[derive(Debug, Subcommand)]
pub(super) enum ClientCaCommand {
    /// Print the CA certificate (PEM) with which a tenant's endpoints verify routers
    Get {
        /// The tenant
        #[arg(value_parser = name)]
        tenant: String,
    },
    /// Give all tenants new client CAs
    ///
    /// Routers keep using an old CA for endpoints that ask for it in the handshake, as NGINX does.
    /// Run `provisioner apply` to make a cluster trust only the new one.
    Rotate,
}

pub(super) fn run(command: &ClientCaCommand, connection: &ConnectionArgs) -> anyhow::Result<u8> {
    let session = Session::open(connection)?;
    match command {
        ClientCaCommand::Get { tenant } => {
            let ca = session.ask(async |client| client.client_ca(tenant).await)?;
            session.print(&ca, || ca.certificate.clone())?;
        }
        ClientCaCommand::Rotate => {
            let rotated = session.ask(async |client| client.rotate_client_ca().await)?;
            session.print(&rotated, || {
                format!(
                    "the new client CAs have the ID {}: run `provisioner apply` for each cluster\n",
                    rotated.id
                )
            })?;
        }
    }
    Ok(OK)
}
