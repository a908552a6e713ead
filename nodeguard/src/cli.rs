//! The command line: what can be asked of the `nodeguard` program.

mod boot;
mod check;
mod explain;
#[cfg(feature = "kubernetes")]
mod network_policy;
mod reload;
mod render;
mod run;
mod status;
mod teardown;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use daemon::cli::Documents;
use daemon::output;

/// Everything went well.
const OK: u8 = 0;
/// Refused, failed, or isolated ports are open. clap itself ends with 2 on bad usage.
const FAILED: u8 = 1;
/// Isolated ports are shut, but something is missing.
const DEGRADED: u8 = 3;
/// `explain --exit-code`: the packet does not get through.
const DROPPED: u8 = 3;
/// `verify`: nothing is wrong, but not everything could be tried.
const UNPROVEN: u8 = 3;

const ABOUT: &str = "\
A firewall for the nodes of a tenant's cluster. Only the cluster's own nodes and the routers can \
reach a node's isolated ports:

    master  2379 2380 8443 10251 10252 10257 10259
    worker  10250 10256 31380 31390        (a single node has both)
    and UDP 8472 if the pod network is flannel; TCP, UDP and SCTP, IPv4 and IPv6

nftables enforces the policy; BPF drops the same packets earlier and at lower cost. With an `inbound` \
section, all other incoming traffic is dropped too, unless it is listed. \
Stopping or killing the daemon leaves the rules in place: only \
`teardown` removes them.

    # /etc/nodeguard/nodeguard.yaml
    cluster: acme-7
    node: worker-1
    role: worker
    addresses: [10.0.7.21]
    pods: {ranges: [10.244.0.0/16]}

    # /etc/nodeguard/peers.d/cluster.yaml; every *.yaml in the directory is read
    cluster: acme-7
    nodes:
      - {name: master-1, role: master, addresses: [10.0.7.11]}
      - {name: worker-1, role: worker, addresses: [10.0.7.21]}
    routers:
      - {name: edge-1, addresses: [10.0.0.11]}";

const EXAMPLES: &str = "\
Examples:
  nodeguard check
      Validate all configuration files and run the lockout safeguards.
  nodeguard explain 198.51.100.7 10.0.7.21 10250
      Show whether this node would pass or drop such a packet, and why.
  nodeguard status --json
      Show health, problems and drop counters.
  nodeguard verify
      Probe every isolated port from here. On a router or an untrusted host, add --config COPY.
  nodeguard reload --force
      Apply the files even if most peers were removed from them.

Exit codes:
  0  Success
  1  Configuration rejected, command failed, or isolated ports are open
  2  Invalid usage
  3  Degraded (status), packet dropped (explain --exit-code), or node unreachable (verify)";

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "nodeguard",
    version,
    about = "Node firewall for tenant isolation: blocks untrusted sources from isolated ports"
)]
#[command(long_about = ABOUT, after_help = EXAMPLES, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the daemon: enforce the policy, watch the files and repair external changes
    ///
    /// Reloads when a file changes and on SIGHUP. A rejected configuration is logged with the reason
    /// and changes nothing. Exits on SIGTERM and SIGINT, leaving the rules in place.
    Run(run::RunArgs),
    /// Apply the last good policy and exit; runs at boot, before the network is up
    ///
    /// If there is no saved policy, all isolated ports are blocked, except for the node itself.
    Boot(boot::BootArgs),
    /// Validate the configuration files
    ///
    /// Reads the same files as `run`, reports every error and changes nothing. Exits with 1 if `run`
    /// would reject them.
    Check(check::CheckArgs),
    /// Print the nftables ruleset for the configuration
    Render(render::RenderArgs),
    /// Show whether the policy is enforced, and the drop counters
    ///
    /// Queries the daemon, or the kernel if the daemon is not running.
    Status(status::StatusArgs),
    /// Show whether this node would pass or drop a packet, and why
    ///
    /// Uses the reference implementation that the nftables and BPF planes are tested against.
    /// On a worker, it also names the NetworkPolicy that decides a connection from or to a pod.
    Explain(explain::ExplainArgs),
    /// Probe the isolated ports from this machine and compare the result with the policy
    ///
    /// Run it on a node, a router or any other machine that has a copy of a node's files. It connects
    /// once to every isolated TCP port of every node and, with default deny, to samples of the other
    /// ports. Exits with 1 if a port that should be blocked
    /// is reachable or the reverse, and with 3 if a node does not respond at all.
    Verify(verify::VerifyArgs),
    /// Make the daemon reload its configuration now
    Reload(reload::ReloadArgs),
    /// Keep a change that can cut SSH access; run it over a new SSH connection
    ///
    /// With `inbound.confirm_within`, such a change is rolled back unless it is confirmed in time.
    /// Reloads the files first. Exits with 0 if nothing is pending, and with 1 after a rollback.
    Confirm(DaemonArgs),
    /// Remove all rules and BPF programs from this node
    ///
    /// This is the only way to reopen the isolated ports. Stop the daemon first. The saved policy is
    /// kept, so the boot unit enforces it again at the next boot.
    Teardown(teardown::TeardownArgs),
    /// Enforce Kubernetes NetworkPolicies for the pods of this node
    #[command(subcommand)]
    #[cfg(feature = "kubernetes")]
    NetworkPolicy(network_policy::Command),
    #[command(flatten)]
    Documents(Documents),
}

/// Which configuration.
#[derive(Debug, Args)]
struct ConfigArgs {
    /// Configuration file; relative paths in it are resolved against its directory
    #[arg(
        long,
        short,
        value_name = "FILE",
        default_value = "/etc/nodeguard/nodeguard.yaml"
    )]
    config: PathBuf,
}

/// Runs the command line of this process.
pub fn main(version: &'static str) -> ExitCode {
    let result = match daemon::cli::parse::<Cli>(version).command {
        Command::Run(args) => run::run(&args),
        Command::Boot(args) => boot::boot(&args),
        Command::Check(args) => check::check(&args),
        Command::Render(args) => render::render(&args),
        Command::Status(args) => status::status(&args),
        Command::Explain(args) => explain::explain(&args),
        Command::Verify(args) => verify::verify(&args),
        Command::Reload(args) => reload::reload(&args),
        Command::Confirm(args) => reload::confirm(&args),
        Command::Teardown(args) => teardown::teardown(&args),
        #[cfg(feature = "kubernetes")]
        Command::NetworkPolicy(command) => network_policy::run(&command),
        Command::Documents(args) => args.write::<Cli>().map(|()| OK).map_err(Into::into),
    };
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            output::fail("nodeguard", &format!("{error:#}"));
            ExitCode::from(FAILED)
        }
    }
}

/// Which daemon.
#[derive(Debug, Args)]
struct DaemonArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// The daemon's runtime directory, for use when the configuration is unreadable [default: the
    /// configuration's `runtime`, or /run/nodeguard]
    #[arg(long, value_name = "DIR")]
    runtime: Option<PathBuf>,
}

impl DaemonArgs {
    /// Its runtime folder. Asking a daemon must be possible while its file is broken.
    fn runtime(&self) -> PathBuf {
        self.runtime.clone().unwrap_or_else(|| {
            crate::load::load_config(&self.config.config)
                .map_or_else(|_| PathBuf::from(crate::RUNTIME), |config| config.runtime)
        })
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
            &["nodeguard"][..],
            &["nodeguard", "start"],
            &["nodeguard", "explain", "10.0.0.1", "10.0.0.2"],
            &["nodeguard", "explain", "10.0.0.1", "10.0.0.2", "70000"],
            &["nodeguard", "render", "--format", "xml"],
        ] {
            let error = Cli::try_parse_from(line).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{line:?}");
        }
    }

    #[test]
    fn the_examples_of_help_parse() {
        let lines = EXAMPLES
            .lines()
            .filter(|line| line.starts_with("  nodeguard "));
        let mut count = 0;
        for line in lines {
            Cli::try_parse_from(line.split_whitespace()).unwrap();
            count += 1;
        }
        assert_eq!(count, 5);
    }
}
