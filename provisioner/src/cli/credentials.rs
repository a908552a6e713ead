//! `provisioner credentials`: who may use a cluster's API through the router, as what, and until when.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use config::cluster::ClusterSpec;
use config::net;
use daemon::timestamp::rfc3339_seconds;
use daemon::{output, table};

use super::kubeconfig::FileArgs;
use super::scope::Scope;
use crate::model::untrusted;
use crate::operations::Environment;
use crate::operations::credentials::accounts::undone;
use crate::operations::credentials::{
    Access, Held, Role, check_label, check_lifetime, check_name, create, list, revoke,
};

const EXAMPLES: &str = "\
Examples:
  provisioner credentials create jane --expires 30d --output jane.kubeconfig
      Read-only access to everything except secrets, for 30 days.
  provisioner credentials create ci --expires 90d --role edit --namespace shop --output ci.kubeconfig
      Write access to one namespace, for a CI pipeline.
  provisioner credentials revoke jane";

/// `provisioner credentials`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct CredentialsArgs {
    #[command(subcommand)]
    command: CredentialsCommand,
}

#[derive(Debug, Subcommand)]
enum CredentialsCommand {
    /// Create a credential that expires, and write its kubeconfig
    Create(CreateArgs),
    /// List credentials with their role, namespace and expiry
    List,
    /// Revoke a credential; API servers reject its token within 10 s
    Revoke {
        /// Name of the credential, as `list` shows it
        #[arg(value_parser = name)]
        name: String,
    },
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Name of the credential: lower-case letters, digits and dashes
    #[arg(value_parser = name)]
    name: String,
    /// Lifetime of the credential: 10m to 365d
    #[arg(long, value_name = "DURATION", value_parser = expiry)]
    expires: Duration,
    /// RBAC role to grant
    #[arg(long, value_enum, default_value_t)]
    role: Role,
    /// Limit the role to this namespace; default: all namespaces
    #[arg(long, short, value_parser = label)]
    namespace: Option<String>,
    #[command(flatten)]
    file: FileArgs,
}

/// Runs it; gives the exit status.
pub(super) fn run(
    args: &CredentialsArgs,
    cluster: &ClusterSpec,
    environment: &Environment<'_>,
    scope: Scope<'_>,
) -> anyhow::Result<u8> {
    match &args.command {
        CredentialsCommand::Create(args) => {
            let access = Access {
                name: args.name.clone(),
                role: args.role,
                namespace: args.namespace.clone(),
                expires: args.expires,
            };
            hand_out(&access, &args.file, cluster, environment)
        }
        CredentialsCommand::List => {
            output::print(&table(
                &list(cluster, environment)?,
                &rfc3339_seconds(SystemTime::now()),
                scope.ordered().map(|it| &it.bindings),
            ))?;
            Ok(0)
        }
        CredentialsCommand::Revoke { name } => {
            if !revoke(cluster, name, environment)? {
                bail!(
                    "{} has no credential {name:?}: see `credentials list`",
                    cluster.name
                );
            }
            output::complain(&format!("revoked the credential {name}\n"));
            Ok(0)
        }
    }
}

/// Makes a credential and its kubeconfig, and says until when it works.
fn hand_out(
    access: &Access,
    file: &FileArgs,
    cluster: &ClusterSpec,
    environment: &Environment<'_>,
) -> anyhow::Result<u8> {
    let kubeconfig = file.prepare(cluster)?;
    let issued = create(cluster, access, kubeconfig.ca.as_deref(), environment)?;
    kubeconfig.finish(&issued.kubeconfig).map_err(|error| {
        undone(
            &access.name,
            error,
            revoke(cluster, &access.name, environment),
        )
    })?;
    let place = access.namespace.as_deref().map_or_else(
        || "all namespaces".to_owned(),
        |namespace| format!("namespace {namespace}"),
    );
    output::complain(&format!(
        "{} has the role {} in {place} of {} until {}\nTo revoke it earlier: {} {0}\n",
        access.name,
        access.role.name(),
        cluster.name,
        issued.expires,
        environment.target.command("credentials revoke")
    ));
    Ok(0)
}

/// `bindings`: those of an ordered cluster, by their credentials' names.
fn table(credentials: &[Held], now: &str, bindings: Option<&BTreeMap<String, String>>) -> String {
    let row = |held: &Held| {
        let namespace = match &*held.namespace {
            "" => "(all)",
            namespace => namespace,
        };
        let ended = if held.expires.as_str() > now {
            ""
        } else {
            " (expired)"
        };
        [
            held.name.clone(),
            held.role.clone(),
            namespace.to_owned(),
            format!("{}{ended}", held.expires),
        ]
    };
    let Some(bindings) = bindings else {
        return table::table(
            ["NAME", "ROLE", "NAMESPACE", "EXPIRES"],
            credentials.iter().map(row),
        );
    };
    let rows = credentials
        .iter()
        .map(row)
        .map(|[name, role, namespace, expires]| {
            let binding = bindings
                .get(&name)
                .map(|it| untrusted::line(it))
                .unwrap_or_default();
            [name, role, namespace, expires, binding]
        });
    table::table(["NAME", "ROLE", "NAMESPACE", "EXPIRES", "BINDING"], rows)
}

/// A name for an administrator's own, short-lived access; another one every time, since each has one token.
fn own_name() -> anyhow::Result<String> {
    let mut random = [0_u8; 4];
    aws_lc_rs::rand::fill(&mut random).context("cannot generate random numbers")?;
    let user = std::env::var("USER")
        .unwrap_or_default()
        .to_ascii_lowercase();
    let user = if label(&user).is_ok() && user.len() <= 40 {
        user
    } else {
        "admin".to_owned()
    };
    Ok(format!("{user}-{:08x}", u32::from_be_bytes(random)))
}

/// How long a credential may last.
fn expiry(text: &str) -> Result<Duration, String> {
    let expires = net::parse_duration(text, 10 * net::MINUTE..=net::YEAR)
        .map_err(|error| error.to_string())?;
    check_lifetime(expires).map(|()| expires)
}

fn name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

fn label(text: &str) -> Result<String, String> {
    check_label(text).map(|()| text.to_owned())
}

/// `provisioner kubeconfig`.
#[derive(Debug, Args)]
pub(super) struct KubeconfigArgs {
    /// Lifetime of the credential: 10m to 365d
    #[arg(long, value_name = "DURATION", default_value = "12h", value_parser = expiry)]
    expires: Duration,
    #[command(flatten)]
    file: FileArgs,
}

/// Runs `provisioner kubeconfig`, and returns the exit status.
pub(super) fn run_kubeconfig(
    args: &KubeconfigArgs,
    cluster: &ClusterSpec,
    environment: &Environment<'_>,
) -> anyhow::Result<u8> {
    let access = Access {
        name: own_name()?,
        role: Role::ClusterAdmin,
        namespace: None,
        expires: args.expires,
    };
    hand_out(&access, &args.file, cluster, environment)
}
