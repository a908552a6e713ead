//! `router registry zone`.

use clap::{Args, Subcommand};
use config::net::IpRange;
use config::route::{HostMatch, RoutePolicy};
use daemon::table::table;
use http::StatusCode;
use registry_client::reason;
use registry_client::types::{Zone, ZonePut, ZoneSpec};
use registry_client::{Client, ClientError, Precondition, Tagged};
use serde_json::json;

use super::ConnectionArgs;
use super::policy::ClientArgs;
use super::route::precondition;
use super::session::{Session, name};
use crate::cli::OK;

/// How often a range is added while others change the zone.
const ATTEMPTS: usize = 5;

#[derive(Debug, Subcommand)]
pub(super) enum ZoneCommand {
    /// List zones
    List(ListArgs),
    /// Show a zone, with its version
    Get(GetArgs),
    /// Lease host names to a tenant and set the addresses allowed for its endpoints
    ///
    /// Fails if a zone with this pattern already exists. Use `extend` to add addresses to it, or
    /// --replace to replace it. Limits on clients apply to each route that can match one of its
    /// names, and the tenant cannot lift them.
    Add(AddArgs),
    /// Add addresses to a zone and keep its other settings
    Extend(ExtendArgs),
    /// Delete a zone
    ///
    /// The tenant's routes that no other zone allows are deleted with it, which requires --evict.
    /// If the deletion is interrupted, run the command again to finish it.
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// List only this tenant's zones
    #[arg(long, value_name = "NAME", value_parser = name)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct GetArgs {
    #[command(flatten)]
    zone: ZoneArgs,
}

/// Which zone.
#[derive(Debug, Args)]
struct ZoneArgs {
    /// Tenant that the host names are leased to
    #[arg(value_parser = name)]
    tenant: String,
    /// Host name or wildcard; the `*` matches any number of labels
    pattern: HostMatch,
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    #[command(flatten)]
    zone: ZoneArgs,
    /// Address or CIDR range allowed for the tenant's endpoints; may be repeated
    #[arg(long = "address", value_name = "RANGE", required = true, num_args = 1..)]
    addresses: Vec<IpRange>,
    /// Allow zones of other tenants to overlap this one; in the overlap, the first tenant to claim
    /// a host owns it
    #[arg(long)]
    shared: bool,
    #[command(flatten)]
    clients: ClientArgs,
    /// Replace the zone with this pattern, if it exists
    #[arg(long)]
    replace: bool,
    /// Fail unless the zone still has this version, as shown by `get`
    #[arg(long, value_name = "VERSION", requires = "replace")]
    if_match: Option<String>,
    /// Delete the routes that no zone allows after this change
    #[arg(long, requires = "replace")]
    evict: bool,
}

#[derive(Debug, Args)]
pub(super) struct ExtendArgs {
    #[command(flatten)]
    zone: ZoneArgs,
    /// Additional address or CIDR range allowed for endpoints; may be repeated
    #[arg(long = "address", value_name = "RANGE", required = true, num_args = 1..)]
    addresses: Vec<IpRange>,
}

#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    zone: ZoneArgs,
    /// Fail unless the zone still has this version, as shown by `get`
    #[arg(long, value_name = "VERSION")]
    if_match: Option<String>,
    /// Delete the routes that no zone allows after this change
    #[arg(long)]
    evict: bool,
}

/// What became of a zone.
enum Added {
    /// It is as it was asked for, and was before.
    Already(Zone),
    Put(Tagged<ZonePut>),
}

pub(super) fn run(command: &ZoneCommand, connection: &ConnectionArgs) -> anyhow::Result<u8> {
    let session = Session::open(connection)?;
    match command {
        ZoneCommand::List(args) => {
            let zones = session.ask(async |client| client.zones(args.tenant.as_deref()).await)?;
            session.print(&zones, || listed(&zones))?;
        }
        ZoneCommand::Get(args) => {
            let (tenant, pattern) = args.zone.named();
            let found = session.ask(async |client| client.zone(tenant, &pattern).await)?;
            session.print(&found.value, || listed(std::slice::from_ref(&found.value)))?;
        }
        ZoneCommand::Add(args) => {
            let options = args.clients.policy()?;
            let added = session.ask(async |client| add(args, &options, client).await)?;
            print_added(&args.zone, &added, &session)?;
        }
        ZoneCommand::Extend(args) => {
            let added = session.ask(async |client| extend(args, client).await)?;
            print_added(&args.zone, &added, &session)?;
        }
        ZoneCommand::Delete(args) => {
            let (tenant, pattern) = args.zone.named();
            let precondition = precondition(args.if_match.as_ref(), false);
            let taken = session.ask(async |client| {
                client
                    .delete_zone(tenant, &pattern, &precondition, args.evict)
                    .await
            })?;
            let evicted = taken.evicted;
            let deleted = json!({"tenant": tenant, "deleted": pattern, "evicted": evicted});
            session.print(&deleted, || {
                let routes = routes(evicted);
                format!("zone {pattern} of tenant {tenant} deleted{routes}\n")
            })?;
        }
    }
    Ok(OK)
}

/// Puts a zone where there is none, or in place of the one that there is now.
async fn add(args: &AddArgs, options: &RoutePolicy, client: &Client) -> Result<Added, ClientError> {
    let (tenant, pattern) = args.zone.named();
    let spec = ZoneSpec {
        addresses: args.addresses.iter().map(ToString::to_string).collect(),
        shared: args.shared,
        options: options.clone(),
    };
    let before = match client.zone(tenant, &pattern).await {
        Ok(found) => Some(found),
        Err(error) if is(&error, StatusCode::NOT_FOUND) => None,
        Err(error) => return Err(error),
    };
    let precondition = match (&before, &args.if_match) {
        (_, Some(_)) => precondition(args.if_match.as_ref(), false),
        // Perhaps the answer to an earlier attempt was lost. What a router without its store knows
        // proves nothing.
        (Some(found), None) if same(&found.value, &spec) && client.stale().is_none() => {
            return Ok(Added::Already(found.value.clone()));
        }
        (Some(found), None) if args.replace => match_of(found),
        _ => Precondition::Absent,
    };
    let put = client.put_zone(tenant, &pattern, &spec, &precondition, args.evict);
    put.await.map(Added::Put)
}

/// Adds addresses to a zone; anew while somebody else changes it meanwhile.
async fn extend(args: &ExtendArgs, client: &Client) -> Result<Added, ClientError> {
    let (tenant, pattern) = args.zone.named();
    let mut attempt = 0;
    loop {
        attempt += 1;
        let found = client.zone(tenant, &pattern).await?;
        let mut spec = ZoneSpec {
            addresses: found.value.addresses.clone(),
            shared: found.value.shared,
            options: found.value.options.clone(),
        };
        for address in args.addresses.iter().map(ToString::to_string) {
            if !spec.addresses.contains(&address) {
                spec.addresses.push(address);
            }
        }
        if spec.addresses.len() == found.value.addresses.len() {
            return Ok(Added::Already(found.value));
        }
        let precondition = match_of(&found);
        match client
            .put_zone(tenant, &pattern, &spec, &precondition, false)
            .await
        {
            Err(error) if attempt < ATTEMPTS && is(&error, StatusCode::PRECONDITION_FAILED) => {}
            put => return put.map(Added::Put),
        }
    }
}

fn print_added(zone: &ZoneArgs, added: &Added, session: &Session) -> anyhow::Result<()> {
    let (tenant, pattern) = zone.named();
    match added {
        Added::Already(zone) => session.print(zone, || {
            format!("zone {pattern} of tenant {tenant} unchanged\n")
        }),
        Added::Put(put) => session.print(&put.value, || {
            let done = if put.created { "added" } else { "replaced" };
            let routes = routes(put.value.evicted);
            format!("zone {pattern} of tenant {tenant} {done}{routes}\n")
        }),
    }
}

impl ZoneArgs {
    fn named(&self) -> (&str, String) {
        (&self.tenant, self.pattern.to_string())
    }
}

fn same(zone: &Zone, spec: &ZoneSpec) -> bool {
    let mut asked = spec.addresses.clone();
    let mut there = zone.addresses.clone();
    asked.sort();
    there.sort();
    (asked, spec.shared) == (there, zone.shared) && zone.options == spec.options
}

/// Only if it is still what was found; without a tag it is not for us to overwrite.
fn match_of(found: &Tagged<Zone>) -> Precondition {
    match &found.tag {
        Some(tag) => Precondition::Match(tag.clone()),
        None => Precondition::Absent,
    }
}

fn is(error: &ClientError, status: StatusCode) -> bool {
    let expected = match status {
        StatusCode::NOT_FOUND => reason::NOT_FOUND,
        _ => reason::CHANGED,
    };
    error
        .problem()
        .is_some_and(|it| it.status == status && it.reason.as_deref() == Some(expected))
}

fn routes(evicted: usize) -> String {
    match evicted {
        0 => String::new(),
        1 => "; 1 route evicted".to_owned(),
        more => format!("; {more} routes evicted"),
    }
}

fn listed(zones: &[Zone]) -> String {
    let row = |zone: &Zone| {
        [
            zone.tenant.clone(),
            zone.pattern.clone(),
            zone.addresses.join(","),
            if zone.shared { "yes" } else { "no" }.to_owned(),
            zone.revision.to_string(),
            Vec::from_iter(zone.options.entries().map(|it| it.0)).join(","),
        ]
    };
    table(
        [
            "TENANT",
            "PATTERN",
            "ADDRESSES",
            "SHARED",
            "VERSION",
            "OPTIONS",
        ],
        zones.iter().map(row),
    )
}
