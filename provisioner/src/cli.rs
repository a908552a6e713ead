//! The command line: what can be asked of the `provisioner` program.

mod apply;
mod backup;
mod bundle;
mod certs;
mod credentials;
mod etcd;
mod init;
mod kubeconfig;
mod lock;
mod plan;
mod reset;
mod restore;
mod status;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use config::cluster::ClusterSpec;
use daemon::documents::{CompletionsArgs, ManPagesArgs};
use daemon::output;

use crate::balance::BalanceArgs;
use crate::execute::Site;
use crate::progress::Display;
use crate::remote::{Client, Executable};
use crate::survey::read_spec;

/// Everything went well; for `plan`: nothing has to be done.
const OK: u8 = 0;
/// Refused or failed.
const FAILED: u8 = 1;
/// `plan`: there is something to do. clap itself ends with 2 on bad usage.
const CHANGES: u8 = 2;

const ABOUT: &str = "\
Makes Kubernetes clusters on Debian hosts that are reached by SSH, and keeps them as cluster.yaml says.

    # cluster.yaml
    name: acme-7
    plan: clustered
    version: \"1.34.3\"
    masters: [{name: master-1, address: 10.0.7.11}]
    workers: [{name: worker-1, address: 10.0.7.21}]
    dns: {zone: k8s.example.org}
    routers: [{name: edge-1, addresses: [10.0.0.11]}]
    bundle: bundle.tar

Hosts need SSH, systemd and nothing else; they download nothing. What they say of themselves decides what is done, and \
every command can be repeated wherever it was cut off.";

const EXAMPLES: &str = "\
Examples:
  provisioner plan
      What would be done, why, and what it interrupts. Changes nothing.
  provisioner apply --yes
      Do it. A second time there is nothing to do.
  provisioner verify
      Prove that the cluster works, from the router to a pod.
  provisioner kubeconfig > acme-7.kubeconfig
      The way in for kubectl, through the router.

Exit codes: 0 well (plan: nothing to do), 1 refused or failed, 2 wrong usage (plan: there is something to do).";

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "provisioner",
    version,
    about = "Makes Kubernetes clusters on hosts that are reached by SSH"
)]
#[command(long_about = ABOUT, after_help = EXAMPLES, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write a commented cluster.yaml
    Init(init::InitArgs),
    /// Validate cluster.yaml, without hosts or a bundle
    Check(init::CheckArgs),
    /// Tell what has to be done so that the hosts are as the file says
    Plan(plan::PlanArgs),
    /// Do it, after showing it
    ///
    /// Steps on different hosts run at the same time where they may. Ctrl-C ends it after the steps that are under way; the
    /// next `apply` goes on from there.
    Apply(apply::ApplyArgs),
    /// Tell how the cluster is: hosts, components, etcd, backups, certificates
    Status(status::StatusArgs),
    /// Prove that the cluster works, with a test application
    ///
    /// Checks the pod network, DNS, exec and logs through the router, the ingress, a volume, the mesh and the node guards, and
    /// names the likely cause of each failure. It needs no image registry, takes about a minute, and removes what it made.
    Verify(verify::VerifyArgs),
    /// Remove everything of the cluster from one host
    ///
    /// By the host's own receipt: every file, unit, device and rule that was made, and nothing else. Take the host out of the
    /// file and `apply` instead, if the cluster is to go on without it: its pods then leave first.
    Reset(reset::ResetArgs),
    /// Remove the cluster from all its hosts
    ///
    /// Needs no API server and no etcd that answers.
    Destroy(reset::DestroyArgs),
    /// Save what a cluster consists of, encrypted, and try whether that would do
    Backup(backup::BackupArgs),
    /// Bring a cluster back to what a backup holds
    ///
    /// On the same hosts or on new ones. The backup, the bundle and the masters are checked first. Then masters stop, get
    /// etcd's data and the keys, and start again; what they had stays in /var/lib/etcd/data.before-TIME. Can be repeated
    /// wherever it was cut off.
    Restore(restore::RestoreArgs),
    /// Maintain the cluster's etcd
    Etcd(etcd::EtcdArgs),
    /// Tell how long certificates last, and replace them, their authorities and the key for secrets
    Certs(certs::CertsArgs),
    /// Write a kubeconfig with which an administrator reaches the cluster through the router
    Kubeconfig(WithCluster<kubeconfig::KubeconfigArgs>),
    /// Hand out, list and end credentials that expire
    Credentials(WithCluster<credentials::CredentialsArgs>),
    /// Pack what is installed, and look whether it is whole
    Bundle(bundle::BundleArgs),
    /// Show who is changing hosts, or take their locks away
    Lock(lock::LockArgs),
    /// Write a script that completes commands and options in a shell
    Completions(CompletionsArgs),
    /// Write man pages into a folder
    #[command(hide = true)]
    ManPages(ManPagesArgs),
    /// The host's side: started by the others through SSH
    #[command(hide = true)]
    Agent,
    /// What nodes of the cluster reach its masters by: started on workers
    #[command(hide = true)]
    Balance(BalanceArgs),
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
    /// Runs the command with `kubectl` on a master that answers.
    fn run(
        &self,
        command: fn(&T, &ClusterSpec, &mut credentials::Kubectl<'_>) -> anyhow::Result<u8>,
    ) -> anyhow::Result<u8> {
        let spec = read_spec(&self.cluster.file)?;
        let display = Display::new(false)?;
        let mut masters = spec.clone();
        masters.workers.clear();
        let site = self.cluster.masters(&masters, &display)?;
        command(&self.command, &spec, &mut |arguments, input| {
            site.kubectl(arguments, input)
        })
    }
}

/// Which cluster.
#[derive(Clone, Debug, Args)]
struct SpecArgs {
    /// The cluster's file; relative paths in it start at its folder
    #[arg(long, short, value_name = "FILE", default_value = "cluster.yaml")]
    file: PathBuf,
    /// A configuration for ssh in place of your own, as for `ssh -F`
    #[arg(long, value_name = "FILE", env = "GATEHOUSE_SSH_CONFIG")]
    ssh_config: Option<PathBuf>,
}

impl SpecArgs {
    /// How hosts are reached.
    fn client(&self) -> anyhow::Result<Client> {
        let executable =
            Executable::own().context("read this program, which runs on hosts, too")?;
        Ok(Client {
            executable: Arc::new(executable),
            ssh_config: self.ssh_config.clone(),
            is_here: false,
        })
    }

    /// Those masters that can be reached, at least one. `spec` names no workers.
    fn masters<'a>(&self, spec: &'a ClusterSpec, display: &'a Display) -> anyhow::Result<Site<'a>> {
        let (site, unreachable) = Site::reach(spec, None, display, self.client()?)?;
        if unreachable.len() == spec.masters.len() {
            let reasons: Vec<String> = unreachable.into_values().collect();
            anyhow::bail!("no master can be reached: {}", reasons.join("; "));
        }
        Ok(site)
    }
}

/// Which cluster, and what it is made of.
#[derive(Clone, Debug, Args)]
struct ClusterArgs {
    #[command(flatten)]
    spec: SpecArgs,
    /// Folder or tar with everything that is installed; default: what the file names
    #[arg(long, value_name = "BUNDLE", env = "GATEHOUSE_BUNDLE")]
    bundle: Option<PathBuf>,
}

/// Runs the program.
#[must_use]
pub fn main() -> ExitCode {
    let end = match Cli::parse().command {
        Command::Init(args) => init::init(&args),
        Command::Check(args) => init::check(&args),
        Command::Plan(args) => plan::run(&args),
        Command::Apply(args) => apply::run(&args),
        Command::Status(args) => status::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Reset(args) => reset::reset(&args),
        Command::Destroy(args) => reset::destroy(&args),
        Command::Completions(args) => args.print(Cli::command()).map(|()| OK).map_err(Into::into),
        Command::ManPages(args) => args.write(Cli::command()).map(|()| OK).map_err(Into::into),
        Command::Kubeconfig(args) => args.run(kubeconfig::run),
        Command::Credentials(args) => args.run(credentials::run),
        Command::Lock(args) => lock::run(&args),
        Command::Bundle(args) => bundle::run(&args),
        Command::Certs(args) => certs::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Etcd(args) => etcd::run(&args),
        Command::Balance(args) => return crate::balance::main(&args),
        Command::Agent => return crate::agent::main(),
    };
    match end {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            output::fail("provisioner", &format!("{error:#}"));
            ExitCode::from(FAILED)
        }
    }
}
