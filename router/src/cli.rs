//! The command line: what can be asked of the `router` program.

mod announce;
mod check;
mod explain;
mod init;
mod registry;
mod routes;
mod run;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory as _, Parser, Subcommand};
use daemon::documents::{CompletionsArgs, ManPagesArgs};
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
The HTTPS edge of many tenant clusters: terminates TLS, finds the owner of each request's host, forwards \
it to one of the owner's endpoints.

A configuration is one file, router.yaml. It names a folder of certificates (NAME.crt, NAME.key) \
and the route files, one per tenant:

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
      For a first try: a configuration and its certificates, in this folder.
  router check --config router.yaml
      Everything that is wrong with any file, at once.
  router run --config router.yaml
      Serve. SIGHUP or a changed file reloads, SIGTERM drains.
  router explain https://shop.acme.example.org/cart --config router.yaml
      Which certificate, which rule, which endpoints, which fields, and why.
  router announce --config registrar.yaml
      On an instance: announce its routes to the route registry while they are healthy.
  router registry route list
      Ask the route registry; `router registry --help` teaches how.

Exit codes: 0 well, 1 refused or failed, 2 wrong usage, 3 no endpoint gets the request (explain --exit-code).";

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "router",
    version,
    about = "The HTTPS edge of many tenant clusters"
)]
#[command(long_about = ABOUT, after_help = EXAMPLES, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Serve until told to stop
    ///
    /// Reloads on SIGHUP and when a file changes, without cutting a connection. Of a pair of certificates
    /// or a route file that is refused, what was last good stays in force, after a restart too, and the
    /// log says why; everything else takes effect. SIGTERM and SIGINT drain: no new
    /// connections, each old one ends with the request it is in, at the latest after
    /// timeouts.drain. Before that the router serves for timeouts.drain_delay and says that it is
    /// not ready. A second signal ends at once. The log goes to stderr, the access log to
    /// stdout.
    Run(run::RunArgs),
    /// Make what a first try needs: settings, an authority, certificates, an operator's token
    ///
    /// Without a configuration it writes one for HOST and ENDPOINT. Then, or with the configuration that is
    /// there, it makes whatever that names and what is missing: a certificate for HOST and for each route without
    /// one, that of the registry's API, and an operator's token. They are signed by an authority of their own, which nobody
    /// trusts who was not told to. Nothing is replaced but what it made itself and what ends within 30 days.
    Init(init::InitArgs),
    /// Tell everything that is wrong with a configuration
    ///
    /// Reads what `run` would read, certificates included, and asks whether it may write where `run`
    /// would write; serves and changes nothing. Ends with 1 if `run` would refuse it, or leave out a pair
    /// of certificates or a route file: ask as the user that the router runs as.
    Check(check::CheckArgs),
    /// List the rules in the order of matching
    Routes(routes::RoutesArgs),
    /// Tell what happens to a URL, and why
    ///
    /// Calls the same functions as the running router. Without a scheme the URL is https.
    Explain(explain::ExplainArgs),
    /// Announce an instance's routes to the route registry while they are healthy: the registrar
    ///
    /// Checks each route, announces what is healthy, renews it, and withdraws what has failed its check `failures` times in a row.
    /// Tries every registry. Reloads on SIGHUP and when a file changes; a file that is refused changes
    /// nothing and is logged with the reason. SIGTERM and SIGINT withdraw everything.
    Announce(announce::AnnounceArgs),
    /// Ask the route registry: routes, instances, tokens, zones
    Registry(Box<registry::RegistryArgs>),
    /// Write a script that completes commands and options in a shell
    Completions(CompletionsArgs),
    /// Write man pages into a folder
    #[command(hide = true)]
    ManPages(ManPagesArgs),
}

/// Which configuration.
#[derive(Debug, Args)]
struct ConfigArgs {
    /// The configuration; relative paths in it start at its folder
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
            format!("a running router tells of them at http://{admin}/routes and /explain?url=URL")
        }
        None => "`router registry route list` tells of them".to_owned(),
    };
    output::complain(&format!(
        "note: routes of the registry are not among these; {ask}\n"
    ));
}

/// A route without a certificate: no request of its visitors ever comes.
fn without_certificate(host: &str) -> String {
    format!(
        "no certificate of the routers covers {host}: its visitors get an error; `router init '{host}'` \
         there makes one to try with\n"
    )
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    // Fails if there is one already; then somebody chose another on purpose.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let result = match Cli::parse().command {
        Command::Run(args) => run::run(&args),
        Command::Init(args) => init::init(&args),
        Command::Check(args) => check::check(&args),
        Command::Routes(args) => routes::routes(&args),
        Command::Explain(args) => explain::explain(&args),
        Command::Announce(args) => announce::announce(&args),
        Command::Registry(args) => registry::registry(&args),
        Command::Completions(args) => args.print(Cli::command()).map(|()| OK).map_err(Into::into),
        Command::ManPages(args) => args.write(Cli::command()).map(|()| OK).map_err(Into::into),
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
