//! `router registry token`.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use config::net::IpRange;
use daemon::files::Replacement;
use daemon::output;
use daemon::table::table;
use daemon::timestamp::{date, from_unix_seconds};
use registry_client::types::{Pattern, Scope, Token, TokenSpec};
use serde_json::json;

use super::ConnectionArgs;
use super::operator::create_operator;
use super::session::{Session, WrongUsage, lifetime_seconds, name};
use crate::cli::OK;

#[derive(Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Create a token; it is shown only once
    ///
    /// A tenant token is issued by a registry. An operator token is generated locally, and its
    /// digest is appended to the file that `registry.api.operators` in router.yaml refers to.
    Create(CreateArgs),
    /// List tenants' tokens, without their secrets
    List(ListArgs),
    /// Revoke a tenant token
    ///
    /// Routes that were announced or added with the token remain until they expire, unless you pass
    /// --withdraw. To revoke an operator token, delete its line from the operators file; --withdraw
    /// with its ID removes the routes that were created with it.
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    /// Create a token for this tenant's registrars
    #[arg(
        long,
        value_name = "NAME",
        value_parser = name,
        required_unless_present = "operator",
        conflicts_with = "operator"
    )]
    tenant: Option<String>,
    /// Create a token for the operator with this name
    #[arg(long, value_name = "NAME", value_parser = name, requires = "file")]
    operator: Option<String>,
    /// Operators file to append the digest to. Created if missing; when run as root, it gets the
    /// owner of its directory
    #[arg(long, value_name = "FILE", requires = "operator")]
    file: Option<PathBuf>,
    /// Description, shown by `list`
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        conflicts_with = "operator"
    )]
    note: String,
    /// Expire the token after this time [default: never]
    #[arg(long, value_name = "DURATION", value_parser = lifetime_seconds, conflicts_with = "operator")]
    expires_in: Option<u32>,
    /// Restrict the token to announcing as this instance; it cannot add routes
    #[arg(long, value_name = "NAME", value_parser = name, conflicts_with = "operator")]
    instance: Option<String>,
    /// Restrict the token to these hosts within the tenant's zones; may be repeated
    #[arg(long, value_name = "PATTERN", value_parser = pattern, conflicts_with = "operator")]
    pattern: Vec<Pattern>,
    /// Restrict the token to these endpoint addresses or CIDR ranges; may be repeated
    #[arg(long, value_name = "RANGE", value_parser = range, conflicts_with = "operator")]
    address: Vec<IpRange>,
    /// Write the token to this file, readable only by its owner, instead of stdout
    ///
    /// An existing file is replaced and keeps its owner. A new file created by root gets the owner
    /// of its directory.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// List only this tenant's tokens
    #[arg(long, value_name = "NAME", value_parser = name)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    /// Token ID, as shown by `list`
    id: String,
    /// Also withdraw the instances that last announced with this token, and delete the routes that
    /// were added with it
    #[arg(long)]
    withdraw: bool,
}

pub(super) fn run(command: &TokenCommand, connection: &ConnectionArgs) -> anyhow::Result<u8> {
    match command {
        TokenCommand::Create(args) => match (&args.operator, &args.file) {
            (Some(operator), Some(file)) => {
                let destination = destination(args.output.as_deref())?;
                let (id, token) = create_operator(operator, file)?;
                deliver(&id, token, destination, connection.json)?;
            }
            _ => create(args, connection)?,
        },
        TokenCommand::List(args) => {
            let session = Session::open(connection)?;
            let tenant = args.tenant.as_deref();
            let tokens = session.ask(async |client| client.tokens(tenant).await)?;
            session.print(&tokens, || listed(&tokens))?;
        }
        TokenCommand::Revoke(args) => {
            let session = Session::open(connection)?;
            let (id, withdraw) = (&args.id, args.withdraw);
            let revoked = session.ask(async |client| client.revoke_token(id, withdraw).await)?;
            let (instances, routes) = (revoked.instances, revoked.routes);
            let told = json!({"revoked": id, "instances": instances, "routes": routes});
            session.print(&told, || {
                if withdraw {
                    format!(
                        "token {id} revoked; withdrew {instances} instances and deleted {routes} \
                         added routes\n"
                    )
                } else {
                    format!("token {id} revoked\n")
                }
            })?;
        }
    }
    Ok(OK)
}

fn create(args: &CreateArgs, connection: &ConnectionArgs) -> anyhow::Result<()> {
    let tenant = args
        .tenant
        .clone()
        .ok_or(WrongUsage("no tenant specified: use --tenant NAME"))?;
    let session = Session::open(connection)?;
    // Before there is a token that could be lost.
    let destination = destination(args.output.as_deref())?;
    let scope = Scope {
        instance: args.instance.clone(),
        patterns: args.pattern.clone(),
        addresses: args.address.clone(),
    };
    let spec = TokenSpec {
        tenant,
        note: args.note.clone(),
        expires_in: args.expires_in,
        renewable: false,
        scope: (scope != Scope::default()).then_some(scope),
    };
    let new = session.ask(async |client| client.create_token(&spec).await)?;
    deliver(&new.id, new.token, destination, session.is_json())
}

fn pattern(text: &str) -> Result<Pattern, String> {
    Pattern::try_from(text.to_owned()).map_err(|wrong| wrong.to_string())
}

fn range(text: &str) -> Result<IpRange, String> {
    IpRange::parse(text).map_err(|wrong| wrong.to_string())
}

fn destination(file: Option<&Path>) -> anyhow::Result<Option<Replacement>> {
    let open = |file: &Path| {
        Replacement::begin_owners(file).with_context(|| format!("cannot write {}", file.display()))
    };
    file.map(open).transpose()
}

/// Hands the token out, once.
fn deliver(
    id: &str,
    token: String,
    destination: Option<Replacement>,
    as_json: bool,
) -> anyhow::Result<()> {
    let mut told = json!({ "id": id });
    let text = match destination {
        Some(mut destination) => {
            let file = destination.place().to_owned();
            destination.write_all(format!("{token}\n").as_bytes())?;
            destination.finish()?;
            told["file"] = file.display().to_string().into();
            format!("token {id} written to {}\n", file.display())
        }
        None => {
            let text = format!("{token}\n");
            told["token"] = token.into();
            text
        }
    };
    Ok(output::print(&if as_json {
        format!("{told:#}\n")
    } else {
        text
    })?)
}

fn listed(tokens: &[Token]) -> String {
    let day = |seconds: u64| date(from_unix_seconds(seconds));
    let row = |token: &Token| {
        [
            token.id.clone(),
            token.tenant.clone(),
            day(token.created),
            token.expires.map_or_else(|| "never".to_owned(), day),
            token.note.clone(),
        ]
    };
    table(
        ["ID", "TENANT", "CREATED", "EXPIRES", "NOTE"],
        tokens.iter().map(row),
    )
}
