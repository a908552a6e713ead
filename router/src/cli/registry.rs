//! `router registry`: what operators and tenants ask of the route registry.

mod client_ca;
mod copy;
mod instance;
mod limits;
pub(super) mod operator;
mod owner;
mod policy;
mod route;
mod session;
#[cfg(test)]
mod tests;
mod token;
mod watch;
mod zone;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use registry_client::Address;

pub(super) use session::WrongUsage;

pub(super) const ABOUT: &str = "\
Manages the route registry through the routers' HTTPS API, as an operator or a tenant. Set the \
registry URLs, CA bundle and credential with options or environment variables:

    export GATEHOUSE_REGISTRY=https://edge-1.example.org:8444,https://edge-2.example.org:8444
    export GATEHOUSE_CA=registry-ca.crt
    export GATEHOUSE_TOKEN_FILE=me.token

The registries are tried in order until one responds. Tokens are read from a file that only its \
owner can read, never from an argument, because arguments are visible to every process on the host.";

pub(super) const EXAMPLES: &str = "\
Examples:
  router registry token create --operator me --file operators.tokens --output me.token
      Create an operator token on a router; operators.tokens stores only its digest.
  router registry zone add acme '*.acme.example.org' --address 10.0.7.0/24
      Lease host names to a tenant and set the addresses allowed for its endpoints.
  router registry zone extend acme '*.acme.example.org' --address 10.0.8.0/24
      Allow more endpoint addresses in the zone.
  router registry token create --tenant acme --note workers --output acme.token
      Create a token for the tenant's registrars.
  router registry limits set acme --requests 5000 --requests-per-second 2000
      Limit the tenant's traffic on each router.
  router registry route list --tenant acme
  router registry route get www.acme.example.org --json
  router registry route add www.acme.example.org --tenant acme --endpoint 10.0.7.21:8080
      Add a permanent route; with --ttl 1h it expires after an hour.
  router registry route watch --json
      Print one JSON object per change until interrupted.
  router registry instance list
      List the registrars with their routes and credentials.
  router registry token revoke 0123456789abcdef --withdraw
      Revoke a leaked token and remove the routes that were created with it.
  router registry copy --from /var/lib/gatehouse/router --to router.yaml
      Copy a stopped router's embedded store to the etcd configured in router.yaml.

Exit codes: 0 success, 1 rejected or failed, 2 usage error.";

#[derive(Debug, Args)]
#[command(long_about = ABOUT, after_help = EXAMPLES)]
pub(super) struct RegistryArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    object: Object,
}

/// Registry addresses and credentials.
#[derive(Debug, Args)]
struct ConnectionArgs {
    /// Registry URL, such as https://edge-1.example.org:8444; may be repeated or comma-separated
    #[arg(
        long,
        value_name = "URL",
        global = true,
        env = "GATEHOUSE_REGISTRY",
        value_delimiter = ','
    )]
    registry: Vec<Address>,
    /// CA bundle (PEM) that verifies the registries' certificates [default: the system's CAs]
    #[arg(long, value_name = "FILE", global = true, env = "GATEHOUSE_CA")]
    ca: Option<PathBuf>,
    /// Client certificate (PEM); takes precedence over a token
    #[arg(long, value_name = "FILE", global = true)]
    certificate: Option<PathBuf>,
    /// Private key (PEM) of the client certificate
    #[arg(long, value_name = "FILE", global = true)]
    key: Option<PathBuf>,
    /// File with a bearer token; must be readable only by its owner
    #[arg(long, value_name = "FILE", global = true, env = "GATEHOUSE_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Object {
    /// Manage routes: list, get, add, delete, watch
    #[command(subcommand)]
    Route(route::RouteCommand),
    /// Manage the instances that announce routes: list, withdraw
    #[command(subcommand)]
    Instance(instance::InstanceCommand),
    /// Manage tenant and operator tokens: create, list, revoke
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage zones, the host names leased to a tenant: list, get, add, extend, delete
    #[command(subcommand)]
    Zone(zone::ZoneCommand),
    /// Manage tenants' traffic limits: list, set, delete
    #[command(subcommand)]
    Limits(limits::LimitsCommand),
    /// Manage the owners of tenants, whose tenants have one share of the routers: list, set, delete
    #[command(subcommand)]
    Owner(owner::OwnerCommand),
    /// Manage the CAs with which endpoints verify routers: get, rotate
    #[command(subcommand)]
    ClientCa(client_ca::ClientCaCommand),
    /// Copy all data to another store: from a router's embedded store to etcd, or back
    ///
    /// Copies zones, limits, tokens, routes and announcements. Valid tokens stay valid and revoked
    /// tokens stay revoked. The command opens the stores directly, so it needs no registry URL or
    /// token, but it must run as the router's user or as root. Stop a router before you copy from
    /// or to its embedded store. The source is not modified. TTLs count from the time of the copy.
    ///
    ///   systemctl stop gatehouse-router
    ///   router registry copy --from /var/lib/gatehouse/router --to /etc/gatehouse/router.yaml
    ///   systemctl start gatehouse-router
    ///
    /// To copy back, pass the router.yaml that configures etcd:
    ///
    ///   router registry copy --from etcd-router.yaml --to /var/lib/gatehouse/router
    ///
    /// Exits with 1 if the target already contains data; use --replace to overwrite it.
    #[command(verbatim_doc_comment)]
    Copy(copy::CopyArgs),
}

pub(super) fn registry(args: &RegistryArgs) -> anyhow::Result<u8> {
    let connection = &args.connection;
    match &args.object {
        Object::Route(command) => route::run(command, connection),
        Object::Instance(command) => instance::run(command, connection),
        Object::Token(command) => token::run(command, connection),
        Object::Zone(command) => zone::run(command, connection),
        Object::Limits(command) => limits::run(command, connection),
        Object::Owner(command) => owner::run(command, connection),
        Object::ClientCa(command) => client_ca::run(command, connection),
        Object::Copy(args) => copy::run(args, connection.json),
    }
}
