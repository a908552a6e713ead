//! The command line.

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Parser, Subcommand};
use serde_json::Value;
use tenant_api::{Role, parse_point_name};
use terminal::cli::Documents;

/// Order and manage your Kubernetes clusters
///
/// Start with `gatehouse login URL`, then `gatehouse create NAME`. If a command is interrupted, its operation continues: run it
/// again to wait for the result.
#[derive(Debug, Parser)]
#[command(name = "gatehouse")]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Args)]
pub(crate) struct Global {
    /// Broker to use [default: that of the last login]
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) server: Option<String>,
    /// Account to use [default: that of the login]
    #[arg(long, global = true)]
    pub(crate) account: Option<String>,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Log in to a broker
    ///
    /// Opens a browser if the operator has an OIDC provider, and otherwise asks for an account and its password.
    Login(Login),
    /// End the session, and forget its tokens; an API token stays valid
    Logout,
    /// List and end your sessions on all machines
    #[command(subcommand)]
    Session(Session),
    /// Show who is logged in, with the accounts and roles
    Whoami,
    /// List the plans that you can order, or the parameters of one
    Plans {
        /// Plan whose parameters to list
        plan: Option<String>,
    },
    /// Create a cluster, and make it kubectl's current context
    Create {
        #[command(flatten)]
        target: Target,
        /// Plan to order [default: the first]
        #[arg(long)]
        plan: Option<String>,
        #[command(flatten)]
        hosts: Hosts,
        /// Set a parameter, as text, a list with commas, or JSON; `gatehouse plans PLAN` lists them
        #[arg(long, value_name = "NAME=VALUE", value_parser = parameter)]
        set: Vec<(String, Value)>,
    },
    /// List clusters, including deleted ones that can be restored
    List,
    /// Show a cluster's health, notices, applications, nodes and domains
    Show {
        /// Name of the cluster
        cluster: String,
    },
    /// Show who has asked for what, and the results
    History {
        /// Name of the cluster
        cluster: String,
    },
    /// Show the routers' access log for a cluster's host names, with the cause of each error
    Logs(Logs),
    /// Add a cluster to your kubeconfig, and make it the current context
    Use {
        /// Name of the cluster
        cluster: String,
    },
    /// Change the number or the size of a cluster's workers
    #[command(group(clap::ArgGroup::new("change").args(["workers", "size"]).required(true).multiple(true)))]
    Scale {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        hosts: Hosts,
        /// Allow this claim's volume to be deleted with its worker
        #[arg(long, value_name = "NAMESPACE/NAME")]
        accept_data_loss: Vec<String>,
    },
    /// Change a cluster's plan or parameters
    Update {
        #[command(flatten)]
        target: Target,
        /// Move to this plan
        #[arg(long, required_unless_present = "set")]
        plan: Option<String>,
        /// Set a parameter, as text, a list with commas, or JSON; `gatehouse plans PLAN` lists them
        #[arg(long, value_name = "NAME=VALUE", value_parser = parameter)]
        set: Vec<(String, Value)>,
    },
    /// Upgrade a cluster to the newest release, now
    Upgrade {
        #[command(flatten)]
        target: Target,
        /// Do not ask for confirmation; without a terminal, there is no question anyway
        #[arg(short, long)]
        yes: bool,
    },
    /// Cancel the update in progress, and return to the earlier parameters
    Cancel {
        #[command(flatten)]
        target: Target,
    },
    /// Delete a cluster, after a final backup
    Delete {
        #[command(flatten)]
        target: Target,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Restore a deleted cluster with its objects and volumes
    Undelete {
        #[command(flatten)]
        target: Target,
        /// Date or time of an older backup, in UTC; `gatehouse show` lists them
        #[arg(long, value_name = "TIME")]
        backup: Option<String>,
        /// Give it this name
        #[arg(long = "as", value_name = "NAME")]
        name: Option<String>,
        /// Move it to this plan
        #[arg(long)]
        plan: Option<String>,
    },
    /// Serve applications under your own host names
    #[command(subcommand)]
    Domain(Domain),
    /// Back up and restore volumes
    #[command(subcommand)]
    Volume(Volume),
    /// Manage long-lived kubeconfigs for automation
    #[command(subcommand)]
    Credential(Credential),
    /// Manage the tokens with which pipelines log in
    #[command(subcommand)]
    ApiToken(ApiToken),
    /// Revoke the API tokens and credentials that a person has created
    Offboard {
        /// The person, as `credential list` and `api-token list` show their creators
        person: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Print a short-lived token for kubectl, which runs this command by itself
    Token {
        /// Name of the cluster
        cluster: String,
    },
    #[command(flatten)]
    Documents(Documents),
}

#[derive(Debug, Args)]
pub(crate) struct Login {
    /// Address of the broker [default: that of the last login]
    #[arg(conflicts_with = "server")]
    pub(crate) url: Option<String>,
    /// Ask for an account's password, even if there is an OIDC provider
    #[arg(long, conflicts_with = "password_stdin")]
    pub(crate) password: bool,
    /// Read the account's password from standard input
    #[arg(long)]
    pub(crate) password_stdin: bool,
    /// Read an API token from standard input
    #[arg(long, conflicts_with_all = ["password", "password_stdin", "no_browser"])]
    pub(crate) token_stdin: bool,
    /// Print the login page's address, and read the code that it ends with; for a machine without a browser
    #[arg(long, conflicts_with_all = ["password", "password_stdin"])]
    pub(crate) no_browser: bool,
    /// CA bundle (PEM) of the broker's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Session {
    /// List your sessions
    List,
    /// End a session, or all but this one
    End {
        /// ID of the session, as `gatehouse session list` shows it
        #[arg(required_unless_present = "others")]
        id: Option<String>,
        /// End all sessions but this one
        #[arg(long, conflicts_with = "id")]
        others: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ApiToken {
    /// List the account's API tokens, with their last use
    List,
    /// Create an API token, and print it once
    Create {
        /// Name of the token
        name: String,
        /// Role in the account
        #[arg(long, value_parser = PossibleValuesParser::new(["admin", "viewer", "member"]).try_map(|it| serde_json::from_value::<Role>(it.into())))]
        role: Role,
        /// Limit it to this cluster, or to names that start like `pr-*` [default: all clusters]
        #[arg(long = "cluster", value_name = "NAME", value_delimiter = ',')]
        clusters: Vec<String>,
        /// Lifetime, from 10m to 365d [default: 90d]
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
    },
    /// Revoke an API token, and the credentials that it has created
    Revoke {
        /// Name of the token
        name: String,
        /// Leave this credential of the token valid
        #[arg(long, value_name = "CLUSTER/NAME", value_delimiter = ',')]
        keep: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// Name of the cluster
    pub(crate) cluster: String,
    /// Keep printing new requests
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only requests for this host name
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// Show only responses with this status, such as 404, 5xx or 400-599
    #[arg(long)]
    pub(crate) status: Option<String>,
    /// Number of earlier requests to show, up to 1000
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 100)]
    pub(crate) tail: u16,
}

/// The cluster of an operation.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Name of the cluster
    pub(crate) cluster: String,
    /// Return as soon as the request is accepted
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Hosts {
    /// Number of workers
    #[arg(long, value_name = "COUNT")]
    pub(crate) workers: Option<u32>,
    /// Size of the hosts that run pods
    #[arg(long)]
    pub(crate) size: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Domain {
    /// List a cluster's domains, with the DNS records that are missing
    List {
        /// Name of the cluster
        cluster: String,
    },
    /// Add a domain, and print the DNS records to create
    Add {
        #[command(flatten)]
        target: Target,
        /// Host name, such as www.shop.example
        domain: String,
    },
    /// Stop serving a domain
    Remove {
        #[command(flatten)]
        target: Target,
        /// Host name
        domain: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Volume {
    /// List a cluster's volumes, or the restore points of one
    List {
        /// Name of the cluster
        cluster: String,
        /// Claim whose restore points to list
        #[arg(value_name = "NAMESPACE/NAME")]
        claim: Option<String>,
    },
    /// Add a restore point of all volumes
    Backup {
        #[command(flatten)]
        target: Target,
        /// Keep it under this name until you delete it; it counts against your quota
        #[arg(long, value_parser = parse_point_name)]
        name: Option<String>,
    },
    /// Restore claims from a restore point
    ///
    /// Without --as, their data is replaced and their pods restart, and a deleted claim is created again. The replaced data is kept
    /// for a day, in an undo point. Claims that were captured together are restored together.
    Restore(VolumeRestore),
    /// Delete a named restore point
    DeletePoint {
        #[command(flatten)]
        target: Target,
        /// Name of the restore point
        #[arg(value_parser = parse_point_name)]
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct VolumeRestore {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Claims to restore
    #[arg(required = true, value_name = "NAMESPACE/NAME")]
    pub(crate) claims: Vec<String>,
    /// Use the newest restore point at or before this time, in UTC; an undo point needs its exact time [default: the newest]
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
    /// Use the restore point with this name
    #[arg(long, value_name = "NAME", conflicts_with = "at", value_parser = parse_point_name)]
    pub(crate) point: Option<String>,
    /// Restore one claim into a new claim of this name
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Leave out the claims that were captured together with these
    #[arg(long, conflicts_with = "name")]
    pub(crate) partial: bool,
    /// Take no undo point, and delete the data that is replaced
    #[arg(long, conflicts_with = "name")]
    pub(crate) without_undo: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Credential {
    /// List a cluster's credentials
    List {
        /// Name of the cluster
        cluster: String,
    },
    /// Create a credential, and print its kubeconfig
    Create {
        #[command(flatten)]
        download: Download,
        /// RBAC role [default: cluster-admin]
        #[arg(long, value_parser = ["cluster-admin", "edit", "view"])]
        role: Option<String>,
        /// Limit the role to this namespace
        #[arg(long)]
        namespace: Option<String>,
        /// Lifetime, from 10m to 365d [default: the operator's, usually 30d]
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
    },
    /// Print a credential's kubeconfig again
    Get(Download),
    /// Revoke a credential
    Revoke {
        /// Name of the cluster
        cluster: String,
        /// Name of the credential
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Download {
    /// Name of the cluster
    pub(crate) cluster: String,
    /// Name of the credential
    pub(crate) name: String,
    /// Write the kubeconfig to this new file, which only you can read
    #[arg(short, long, value_name = "FILE", conflicts_with = "json")]
    pub(crate) output: Option<PathBuf>,
}

/// What looks like a list or an object must be valid JSON. A mistake in it would otherwise be sent as text.
fn parameter(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    let value = match serde_json::from_str(value) {
        Ok(value) => value,
        Err(error) if value.starts_with(['[', '{']) => {
            return Err(format!("invalid JSON: {error}"));
        }
        Err(_) => Value::from(value),
    };
    Ok((name.to_owned(), value))
}
