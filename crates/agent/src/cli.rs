//! The commands that run on hosts.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use daemon::logging::{self, LogFormat};

use crate::backup_copy::{self, CopyServerArgs};
use crate::balance::{self, BalanceArgs};
use crate::binary;
use crate::egress;
use crate::host;
use crate::ingress_guard;
use crate::load_balancer;
use crate::oidc;
use crate::pod_addresses;
use crate::renewal;
use crate::storage::controller::{self, ControllerArgs};
use crate::storage::{jobs, shutdown, stream};
use crate::tcp_relay::{self, RelayArgs};
use crate::wireguard;

/// The part of the provisioner that runs on hosts. The provisioner uploads and starts it.
#[derive(Debug, Parser)]
#[command(name = binary::NAME, version = binary::VERSION)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// Runs the agent's own binary.
pub fn main() -> ExitCode {
    Cli::parse().command.run()
}

/// What runs on a host. The `provisioner` binary has these commands too, because existing units name it.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the agent on a host; started over SSH by the provisioner
    #[command(hide = true)]
    Agent,
    /// Run the load balancer through which a worker reaches the masters
    #[command(hide = true)]
    Balance(BalanceArgs),
    /// Maintain the WireGuard tunnels between this host and the other nodes
    #[command(hide = true)]
    Wireguard,
    /// Filter the outgoing connections of this master's API server
    #[command(hide = true)]
    EgressProxy,
    /// Close Ingresses that would bypass another one's password or allow list
    #[command(hide = true)]
    IngressGuard,
    /// Publish LoadBalancer Services on the routers
    #[command(hide = true)]
    LoadBalancer,
    /// Relay the routers' connections to LoadBalancer Services
    #[command(hide = true)]
    TcpRelay(RelayArgs),
    /// Fetch the OIDC provider's keys for this master's API server
    #[command(hide = true)]
    OidcRelay {
        /// Fetch them once, and print the error if that fails
        #[arg(long)]
        check: bool,
    },
    /// Run the CNI plugin that binds a pod's addresses to its device
    #[command(hide = true)]
    PodAddresses {
        /// Bind the addresses of the pods that are running instead
        #[arg(long)]
        running: bool,
    },
    /// Provide this worker's persistent volumes
    #[command(hide = true)]
    StorageController(ControllerArgs),
    /// Unmount this worker's persistent volumes, if the host is shutting down
    #[command(hide = true)]
    StorageShutdown,
    /// Store the second copy of a master's scheduled backups
    #[command(hide = true)]
    BackupCopyServer(CopyServerArgs),
    /// Renew the certificates of this master's cluster that expire soon
    #[command(hide = true)]
    RenewCertificates,
    /// Let the masters renew this worker's certificates
    #[command(hide = true)]
    RenewalServer,
    /// Run one job on this worker's persistent volumes
    #[command(hide = true)]
    Storage {
        /// The job, as JSON, or - to read it from the first line of standard input
        job: String,
    },
    /// Write the platform's data to standard output
    #[command(hide = true)]
    Pack {
        /// The arguments of tar
        arguments: Vec<String>,
    },
    /// Extract the platform's data from standard input
    #[command(hide = true)]
    Unpack {
        /// The members to extract
        members: Vec<String>,
    },
}

impl Command {
    /// Runs it, and prints its error.
    pub fn run(&self) -> ExitCode {
        deletion::set_fallback_log(log_to_journal);
        let (name, result) = match self {
            Self::Agent => ("agent", host::serve(io::stdin(), io::stdout())),
            Self::Balance(args) => ("balance", with_logging(|| balance::run(args))),
            Self::Wireguard => ("wireguard", with_logging(wireguard::run)),
            Self::StorageController(args) => {
                ("storage-controller", with_logging(|| controller::run(args)))
            }
            Self::StorageShutdown => ("storage-shutdown", shutdown::run()),
            Self::BackupCopyServer(args) => (
                "backup-copy-server",
                with_logging(|| backup_copy::run(args)),
            ),
            Self::RenewCertificates => ("renew-certificates", with_logging(renewal::master::run)),
            Self::RenewalServer => ("renewal-server", with_logging(renewal::worker::run)),
            Self::EgressProxy => ("egress-proxy", with_logging(egress::run)),
            Self::IngressGuard => ("ingress-guard", with_logging(ingress_guard::run)),
            Self::LoadBalancer => ("load-balancer", with_logging(load_balancer::run)),
            Self::TcpRelay(args) => ("tcp-relay", with_logging(|| tcp_relay::run(args))),
            Self::OidcRelay { check: true } => ("oidc-relay", oidc::check()),
            Self::OidcRelay { check: false } => ("oidc-relay", with_logging(oidc::run)),
            Self::PodAddresses { running: true } => {
                ("pod-addresses", pod_addresses::bind_running())
            }
            Self::PodAddresses { running: false } => ("pod-addresses", pod_addresses::run_plugin()),
            Self::Storage { job } => ("storage", jobs::run(job)),
            // The marker follows any output of a login script.
            Self::Pack { arguments } => (
                "pack",
                stream::write_result(io::stdout(), Ok(()))
                    .and_then(|()| host::edge::pack(arguments)),
            ),
            Self::Unpack { members } => ("unpack", host::edge::unpack(members)),
        };
        match result {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                daemon::output::complain(&format!("provisioner {name}: {error:#}\n"));
                ExitCode::FAILURE
            }
        }
    }
}

/// The output of a job or a reset goes to the provisioner, and not to this host's log.
fn log_to_journal(line: &str) {
    // The priority is daemon.info. A journal that is stuck must not hold up a volume.
    let _ = UnixDatagram::unbound().and_then(|socket| {
        socket.set_nonblocking(true)?;
        socket.send_to(
            format!("<30>gatehouse-storage: {line}").as_bytes(),
            "/run/systemd/journal/dev-log",
        )
    });
}

fn with_logging(run: impl FnOnce() -> Result<()>) -> Result<()> {
    let logs = logging::start(LogFormat::Auto, None, None)?;
    let result = run();
    logs.finish();
    result
}
