//! The command line: what can be asked of the `provisioner` program.

mod apply;
pub(crate) mod audit;
mod backup;
mod bundle;
pub(crate) mod certs;
pub(crate) mod check;
mod credentials;
pub(crate) mod etcd;
pub(crate) mod fleet;
pub(crate) mod init;
mod kubeconfig;
pub(crate) mod lock;
pub(crate) mod maintain;
pub(crate) mod openstack;
pub(crate) mod plan;
mod pool;
mod progress;
pub(crate) mod reset;
mod restore;
pub(crate) mod scope;
mod serve;
pub(crate) mod status;
pub(crate) mod terminal;
mod unit_user;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use config::cluster::ClusterSpec;
use daemon::cli::Documents;
use daemon::output;

use self::scope::Scope;
use crate::model::input::read_as;
use crate::operations::{Environment, Error, Wanted};
use crate::planning::survey::Manager;
use crate::platform;
use crate::service;
use crate::volumes;

/// Everything went well; for `plan`: nothing has to be done.
pub(crate) const OK: u8 = 0;
/// Refused or failed.
pub(crate) const FAILED: u8 = 1;
/// `plan`: there is something to do. clap itself ends with 2 on bad usage.
const CHANGES: u8 = 2;

const ABOUT: &str = "\
Installs a Kubernetes platform on Debian hosts over SSH, as described in platform.yaml: the routers, and the broker from which \
tenants order clusters. Manage it with `platform`, its clusters with `fleet`, and their hosts with `pool`.

Without a platform, the commands from `init` to `lock` manage a single cluster, as described in cluster.yaml.

Hosts need systemd, and SSH access as root or with passwordless sudo. Their binaries and images come from a bundle. Every plan \
is computed from the hosts' current state, and an interrupted command can be run again.";

const EXAMPLES: &str = "\
Examples:
  provisioner platform init --zone k8s.example.org --edge 10.0.0.11 --pool 10.0.7.11
      Write platform.yaml.
  provisioner bundle create --output bundle.tar
      Download all binaries and images.
  provisioner platform apply
      Install, change or upgrade the platform.
  provisioner fleet status
      Show which of the tenants' clusters need attention.
  provisioner apply
      Without a platform: make the hosts match cluster.yaml.

Exit codes: 0 success (plan: no changes), 1 failure, 2 invalid usage (plan: changes are pending).";

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "provisioner",
    version,
    about = "Install and manage a Kubernetes platform, or a single cluster, over SSH"
)]
#[command(long_about = ABOUT, after_help = EXAMPLES, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Install and manage the routers, etcd and the brokers, as described in platform.yaml
    Platform(platform::cli::PlatformArgs),
    /// Show and upgrade the clusters of this machine's broker, or else of the platform in ./platform.yaml
    Fleet(fleet::FleetArgs),
    /// Lease hosts from a pool to the broker's clusters, and manage that pool
    ///
    /// The broker calls acquire, list, resize and release, with a JSON request on standard input. A released host is
    /// leased again only after it has been reinstalled.
    Pool(pool::PoolArgs),
    /// Create the servers of the broker's clusters in an OpenStack project
    ///
    /// The broker calls acquire, list, resize and release, with a JSON request on standard input. This machine needs the
    /// package python3-openstacksdk.
    Openstack(openstack::OpenStackArgs),
    /// Create and verify bundles of the binaries and images to install
    Bundle(bundle::BundleArgs),
    /// Write a commented cluster.yaml
    Init(init::InitArgs),
    /// Validate cluster.yaml without hosts, and warn about unusable files that it names
    Check(init::CheckArgs),
    /// Show the steps that would make the hosts match cluster.yaml (dry run)
    Plan(plan::PlanArgs),
    /// Create or update the cluster: show the plan, then run it
    ///
    /// Steps on different hosts run in parallel where that is safe. Ctrl-C stops after the running steps and cuts their
    /// waits for pods short; the next `apply` resumes from there.
    Apply(apply::ApplyArgs),
    /// Show the health of hosts, components, etcd, backups and certificates
    Status(status::StatusArgs),
    /// Test the cluster end to end with a test application
    ///
    /// Checks the pod network, DNS, exec and logs through the router, the ingress, a volume, the mesh and the node guards, and
    /// reports the likely cause of each failure. It needs no image registry, takes about a minute, and removes what it created.
    Verify(verify::VerifyArgs),
    /// Patch and reboot the hosts, one at a time
    ///
    /// Each worker is drained first. The host runs `maintenance.command`, reboots if an update needs it, and must be healthy
    /// before the next one starts.
    Maintain(maintain::MaintainArgs),
    /// Remove the cluster from one host
    ///
    /// Removes every file, unit, network device and firewall rule that the provisioner recorded on the host, and nothing
    /// else. The node is not drained: to scale down a running cluster, remove the host from cluster.yaml and run `apply`.
    Reset(reset::ResetArgs),
    /// Remove the cluster from all its hosts
    ///
    /// Works even if the API servers and etcd are down.
    Destroy(reset::DestroyArgs),
    /// Create and verify encrypted backups of etcd, the volumes and the cluster's keys
    Backup(backup::BackupArgs),
    /// Restore a cluster from a backup
    ///
    /// Restores to the same hosts or to new ones. The backup, the bundle and the masters are checked first. Then the
    /// masters stop, receive the etcd data and the keys, and restart; their previous data is kept in
    /// /var/lib/etcd/data.before-TIME. An interrupted restore can be run again.
    Restore(restore::RestoreArgs),
    /// Move and convert volumes, and take and list their restore points
    Volume(volumes::cli::VolumeArgs),
    /// Maintain the cluster's etcd
    Etcd(etcd::EtcdArgs),
    /// Show certificate expiry, renew certificates, and rotate the CAs or the encryption key for secrets
    Certs(certs::CertsArgs),
    /// Write an administrator's kubeconfig that reaches the API through the router
    Kubeconfig(WithCluster<credentials::KubeconfigArgs>),
    /// Create, list and revoke expiring credentials
    Credentials(WithCluster<credentials::CredentialsArgs>),
    /// Show or break the locks on the hosts
    Lock(lock::LockArgs),
    /// Run the service broker, through which tenants order clusters
    ///
    /// Serves the Open Service Broker API 2.17, creates the ordered clusters on hosts from a provider, and keeps them
    /// healthy. SIGTERM stops it after the running steps; the next start resumes every operation.
    Serve(serve::ServeArgs),
    #[command(flatten)]
    Documents(Documents),
    #[command(flatten)]
    Host(agent::cli::Command),
}

/// Arguments of a command that asks the cluster's API.
#[derive(Debug, Args)]
struct WithCluster<T: Args> {
    #[command(flatten)]
    cluster: SpecArgs,
    #[command(flatten)]
    command: T,
}

impl<T: Args> WithCluster<T> {
    fn run(
        &self,
        scope: Scope<'_>,
        command: impl FnOnce(&T, &ClusterSpec, &Environment<'_>) -> anyhow::Result<u8>,
    ) -> anyhow::Result<u8> {
        let spec = self.cluster.read(scope)?.0;
        let environment = self.cluster.environment(scope)?;
        command(&self.command, &spec, &environment)
    }
}

/// Which cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct SpecArgs {
    /// Cluster file; relative paths in it are resolved against its directory
    #[arg(long, short, value_name = "FILE", default_value = "cluster.yaml")]
    pub(crate) file: PathBuf,
    /// SSH configuration file to use instead of your own, as with `ssh -F`
    #[arg(long, value_name = "FILE", env = "GATEHOUSE_SSH_CONFIG")]
    pub(crate) ssh_config: Option<PathBuf>,
    /// Whether the only host to connect to is this machine.
    #[arg(skip)]
    pub(crate) is_here: bool,
}

/// Which cluster, and what it is made of.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    pub(crate) spec: SpecArgs,
    /// Bundle to install from, a directory or a tar archive; default: `bundle` in the cluster file
    #[arg(long, value_name = "BUNDLE", env = "GATEHOUSE_BUNDLE")]
    pub(crate) bundle: Option<PathBuf>,
}

impl SpecArgs {
    /// The cluster file, and its text.
    pub(crate) fn read(&self, scope: Scope<'_>) -> anyhow::Result<(ClusterSpec, String)> {
        match scope.ordered().map(|it| &it.target) {
            Some(target) => Ok((service::parse(&target.file, target)?, target.file.clone())),
            None => read_as(&self.file, |text, file| {
                Ok((ClusterSpec::parse(text, file)?, text.to_owned()))
            }),
        }
    }
}

impl ClusterArgs {
    pub(crate) fn wanted(&self, scope: Scope<'_>) -> Result<Wanted, Error> {
        match scope.ordered() {
            Some(ordered) => service::wanted(&ordered.target).map_err(Error::invalid),
            None => {
                daemon::output::warn(
                    &daemon::files::Lint::of::<ClusterSpec>(&self.spec.file).values,
                );
                Wanted::read_for(Manager::Operator, &self.spec.file, self.bundle.as_deref())
            }
        }
    }
}

/// The exit code of an operation. Preflight problems and a declined confirmation are on the terminal already.
pub(crate) fn exit_code<T>(result: Result<T, Error>) -> anyhow::Result<u8> {
    match result {
        Ok(_) => Ok(OK),
        Err(Error::Preflight(_) | Error::Declined) => Ok(FAILED),
        Err(error) => Err(error.into()),
    }
}

/// Runs the program.
pub fn main(version: &'static str) -> ExitCode {
    let end = match daemon::cli::parse::<Cli>(version).command {
        Command::Host(command) => return command.run(),
        command => {
            deletion::set_fallback_log(|line| output::complain(&format!("{line}\n")));
            daemon::stored::set_fallback_log(|line| output::complain(&format!("{line}\n")));
            execute(command, Scope::Cluster)
        }
    };
    match end {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            output::fail("provisioner", &format!("{error:#}"));
            ExitCode::from(FAILED)
        }
    }
}

fn execute(command: Command, scope: Scope<'_>) -> anyhow::Result<u8> {
    match command {
        Command::Init(args) => init::init(&args),
        Command::Check(args) => init::check(&args),
        Command::Plan(args) => plan::run(&args, scope),
        Command::Apply(args) => apply::run(&args, scope),
        Command::Status(args) => status::run(&args, scope),
        Command::Verify(args) => verify::run(&args, scope),
        Command::Reset(args) => reset::reset(&args, scope),
        Command::Destroy(args) => reset::destroy(&args, scope),
        Command::Documents(args) => args.write::<Cli>().map(|()| OK).map_err(Into::into),
        Command::Kubeconfig(args) => args.run(scope, credentials::run_kubeconfig),
        Command::Credentials(args) => args.run(scope, |args, cluster, environment| {
            credentials::run(args, cluster, environment, scope)
        }),
        Command::Serve(args) => serve::run(&args),
        Command::Pool(args) => pool::run(&args),
        Command::Openstack(args) => openstack::run(&args),
        Command::Lock(args) => lock::run(&args, scope),
        Command::Maintain(args) => maintain::run(&args, scope),
        Command::Platform(args) => platform::cli::run(&args),
        Command::Fleet(args) => fleet::run(&args),
        Command::Bundle(args) => bundle::run(&args),
        Command::Certs(args) => certs::run(&args, scope),
        Command::Backup(args) => backup::run(&args, scope),
        Command::Restore(args) => restore::run(&args, scope),
        Command::Volume(args) => volumes::cli::run(&args, scope),
        Command::Etcd(args) => etcd::run(&args, scope),
        Command::Host(_) => unreachable!("`main` runs these itself"),
    }
}
