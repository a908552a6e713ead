//! The command line: what can be asked of the `router` program.

mod announce;
mod check;
mod explain;
mod init;
mod registry;
mod renew;
mod routes;
mod run;
mod upgrade;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use daemon::cli::Documents;
use daemon::error::with_causes;
use daemon::output;

use crate::control::Refused;
use crate::control::build::Built;
use crate::tls::help_for;

/// Everything went well.
const OK: u8 = 0;
/// The files are refused, or the router failed.
const FAILED: u8 = 1;
/// Wrong usage; clap itself ends with the same.
const USAGE: u8 = 2;
/// `explain --exit-code`: no endpoint gets the request.
const REFUSED: u8 = 3;

const ABOUT: &str = "\
HTTPS reverse proxy for multiple tenant clusters. Terminates TLS, finds the tenant that owns each \
request's host, and forwards the request to one of that tenant's endpoints.

The configuration file, router.yaml, refers to a directory of certificates (NAME.crt, NAME.key) \
and to the route files, one per tenant:

    certificates:
      directory: certs
    routes:
      - routes.d

    # routes.d/acme.yaml
    tenant: acme
    upstreams:
      workers:
        endpoints: [\"10.0.7.21:31380\", \"10.0.7.22:31380\"]
    routes:
      - host: \"*.acme.example.org\"
        upstream: workers";

const EXAMPLES: &str = "\
Examples:
  router init shop.localhost 127.0.0.1:8000
      Create a starter configuration and certificates in the current directory.
  router check --config router.yaml
      Report all errors in all configuration files.
  router run --config router.yaml
      Run the router. It reloads on SIGHUP or a file change, and drains on SIGTERM.
  router explain https://shop.acme.example.org/cart --config router.yaml
      Show the certificate, rule, endpoints and header changes for a URL.
  router announce --config registrar.yaml
      Announce this instance's healthy routes to the route registry.
  router registry route list
      Query the route registry; see `router registry --help`.

Exit codes: 0 success, 1 rejected or failed, 2 usage error, 3 request rejected (explain --exit-code).";

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "router",
    version,
    about = "HTTPS reverse proxy for multiple tenant clusters"
)]
#[command(long_about = ABOUT, after_help = EXAMPLES, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the router
    ///
    /// Reloads on SIGHUP and when a file changes, without dropping connections. If a certificate
    /// pair or route file is rejected, its last good version stays active, also across restarts,
    /// and the reason is logged; all other changes take effect.
    ///
    /// On SIGTERM or SIGINT the router reports not ready and keeps serving for
    /// timeouts.drain_delay. It then drains: it accepts no new connections and closes each open one
    /// after its current request, at the latest after timeouts.drain. A second signal exits
    /// immediately.
    ///
    /// The log goes to stderr, the access log to stdout or to access_log_file, which SIGUSR1
    /// reopens. SIGUSR2 starts a binary upgrade; see `router upgrade --help`.
    Run(run::RunArgs),
    /// Replace the running router with the binary now at its path, without dropping connections
    ///
    /// The new process inherits the listening sockets, and the old one drains. If the new process
    /// fails to start, the old one keeps serving and this command prints the reason. Run it as root
    /// or as the router's user.
    ///
    /// Exit codes: 0 upgraded, 1 failed, 3 no router is running.
    Upgrade(upgrade::UpgradeArgs),
    /// Renew automatic certificates now
    ///
    /// Asks the running router to order a new certificate for each name, regardless of
    /// `acme.limits` and of the backoff after a failed order. Returns when the request is stored;
    /// /acme on the admin listener shows the result. Run it as root or as the router's user.
    Renew(renew::RenewArgs),
    /// Create a starter configuration, a local CA, certificates and an operator token
    ///
    /// If there is no configuration, writes one that routes HOST to ENDPOINT. Then creates what the
    /// new or existing configuration lacks: a certificate for HOST and for each route without one,
    /// the registry API's certificate, and an operator token. The certificates are signed by a
    /// local CA (authority.crt), which clients must be configured to trust. Existing files are
    /// kept, except certificates from this command that are due for renewal. The running router or
    /// its package's timer renews those too.
    Init(init::InitArgs),
    /// Validate a configuration and report all errors
    ///
    /// Reads every file that `run` reads, including certificates, and checks write access to the
    /// paths that `run` writes. Serves nothing and changes nothing. Exits with 1 if `run` would
    /// reject the configuration or skip a certificate pair or route file. Run it as the router's
    /// user.
    Check(check::CheckArgs),
    /// List host rules in match order
    Routes(routes::RoutesArgs),
    /// Show how a URL is routed, and why
    ///
    /// Uses the same routing code as the running router. The default scheme is https.
    Explain(explain::ExplainArgs),
    /// Run the registrar, which announces an instance's healthy routes to the route registry
    ///
    /// Checks each route, announces and renews the healthy ones, and withdraws a route after
    /// `failures` consecutive failed checks. Fails over between the configured registries. Reloads
    /// on SIGHUP and when a file changes; an invalid file is logged with the reason and changes
    /// nothing. SIGTERM and SIGINT withdraw all routes.
    Announce(announce::AnnounceArgs),
    /// Manage the route registry: routes, instances, tokens, zones and limits
    Registry(Box<registry::RegistryArgs>),
    #[command(flatten)]
    Documents(Documents),
}

/// Which configuration.
#[derive(Debug, Args)]
struct ConfigArgs {
    /// Configuration file; relative paths in it are resolved against its directory
    #[arg(long, short, value_name = "FILE", default_value = "router.yaml")]
    config: PathBuf,
}

/// Says that files are broken, where a command goes on without them as a router does.
fn mention_left_out(built: &Built) {
    if let Some(errors) = Refused::all_errors(&built.refused) {
        output::complain(&errors.report());
        output::complain(&check::left_out(&built.refused));
    }
}

/// Says that a command which reads files has not seen all there is.
fn mention_registry(built: &Built) {
    let Some(_) = &built.router.registry else {
        return;
    };
    let ask = match built.router.admin {
        Some(admin) => {
            format!("a running router shows them at http://{admin}/routes and /explain?url=URL")
        }
        None => "list them with `router registry route list`".to_owned(),
    };
    output::complain(&format!("note: registry routes are not included; {ask}\n"));
}

/// A route without a certificate: no request of its visitors ever comes.
fn without_certificate(host: &str) -> String {
    format!(
        "no router certificate covers {host}: clients get a TLS error; run `router init \
         '{host}'` on the router to create a test certificate\n"
    )
}

/// Runs the command line of this process.
pub fn main(version: &'static str) -> ExitCode {
    // Fails if there is one already; then somebody chose another on purpose.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let result = match daemon::cli::parse::<Cli>(version).command {
        Command::Run(args) => run::run(&args),
        Command::Upgrade(args) => upgrade::upgrade(&args),
        Command::Renew(args) => renew::renew(&args),
        Command::Init(args) => init::init(&args),
        Command::Check(args) => check::check(&args),
        Command::Routes(args) => routes::routes(&args),
        Command::Explain(args) => explain::explain(&args),
        Command::Announce(args) => announce::announce(&args),
        Command::Registry(args) => registry::registry(&args),
        Command::Documents(args) => args.write::<Cli>().map(|()| OK).map_err(Into::into),
    };
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            output::fail("router", &with_causes(error.as_ref()));
            if let Some(help) = help_for(error.as_ref()) {
                output::complain(&format!("help: {help}\n"));
            }
            ExitCode::from(if error.is::<registry::WrongUsage>() {
                USAGE
            } else {
                FAILED
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn wrong_usage_ends_with_2() {
        for line in [
            &["router"][..],
            &["router", "serve"],
            &["router", "explain"],
            &["router", "init", "*.org", "127.0.0.1:8000"],
            &["router", "run", "--log-format", "xml"],
            &["router", "explain", "a.example", "--client", "here"],
            &["router", "announce", "--json"],
            &["router", "announce", "--check", "--once"],
            &["router", "registry", "route"],
            &["router", "registry", "route", "get", "a..b"],
            &["router", "registry", "route", "add", "a.example.org"],
            &[
                "router",
                "registry",
                "route",
                "list",
                "--registry",
                "http://a",
            ],
            &["router", "registry", "token", "create"],
            &["router", "registry", "token", "create", "--operator", "me"],
            &[
                "router",
                "registry",
                "zone",
                "add",
                "acme",
                "*.a.example.org",
            ],
        ] {
            let error = Cli::try_parse_from(line).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{line:?}");
        }
    }

    #[test]
    fn help_teaches_with_examples() {
        let help = Cli::command().render_long_help().to_string();
        assert!(help.contains("router explain https://") && help.contains("tenant: acme"));
    }

    #[test]
    fn the_examples_of_help_parse() {
        let lines = [EXAMPLES, registry::EXAMPLES]
            .into_iter()
            .flat_map(str::lines)
            .filter_map(|line| line.strip_prefix("  router "));
        let mut count = 0;
        for line in lines {
            // No word of them holds a blank.
            let words = line.split(' ').map(|word| word.trim_matches('\''));
            Cli::try_parse_from(std::iter::once("router").chain(words)).unwrap();
            count += 1;
        }
        assert_eq!(count, 18);
    }
}
