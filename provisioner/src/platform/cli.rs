//! `provisioner platform`.

mod backup;
mod init;
pub(crate) mod remote;
mod text;

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use config::cluster::{Host, Ssh};
use config::plans::Size;
use config::platform::PlatformSpec;
use daemon::files::Lint;
use daemon::output;

use crate::checks::verify::edge_host;
use crate::cli::etcd::{EtcdArgs, EtcdCommand};
use crate::cli::maintain::RollArgs;
use crate::cli::scope::Scope;
use crate::cli::terminal::approver;
use crate::cli::{FAILED, OK, SpecArgs, certs, exit_code, lock, reset};
use crate::model::input::read_as;
use crate::model::plan::Approval;
use crate::operations::{self, ApplyOptions, Departures, Environment, Error, Wanted};
use crate::platform;
use crate::platform::backup::recovery_file::RecoveryFile;
use crate::platform::operations::{Options, Secret, renewal};
use crate::platform::planning::{deny_list, rotation};

#[derive(Debug, Args)]
pub(crate) struct PlatformArgs {
    /// Platform file; relative paths in it are resolved against its directory
    #[arg(
        long,
        short,
        global = true,
        value_name = "FILE",
        default_value = remote::DEFAULT_FILE
    )]
    file: PathBuf,
    /// SSH configuration file to use instead of your own, as with `ssh -F`
    #[arg(long, global = true, value_name = "FILE", env = "GATEHOUSE_SSH_CONFIG")]
    ssh_config: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write a commented platform.yaml
    Init(init::InitArgs),
    /// Validate platform.yaml and the files that it names, without hosts. With `openstack`, it also asks the cloud
    Check,
    /// Show the steps that would make the edge hosts match platform.yaml (dry run)
    Plan {
        #[command(flatten)]
        change: ChangeArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Install, change or upgrade the platform, one edge host at a time
    ///
    /// It also updates the recovery file ZONE.recovery beside platform.yaml, as `rotate` and `restore` do.
    Apply(ApplyArgs),
    /// Show the health of the edge hosts, etcd and the broker
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the password of one of the broker's accounts
    Password {
        /// Name of the account
        #[arg(default_value = "admin")]
        account: String,
    },
    /// Replace secrets, without an outage
    ///
    /// It also applies whatever else is pending.
    Rotate {
        /// The secrets to replace
        #[arg(required_unless_present = "all")]
        secrets: Vec<Secret>,
        /// Replace all of them
        #[arg(long, conflicts_with = "secrets")]
        all: bool,
        #[command(flatten)]
        apply: ApplyArgs,
    },
    /// Show who did what, from where: operators' commands, orders, downloads of kubeconfigs and failed logins
    Audit {
        /// Show entries from this time on, as for journalctl: `2026-12-01`, `yesterday` or `-2h`
        #[arg(
            long,
            value_name = "TIME",
            default_value = "-7d",
            allow_hyphen_values = true
        )]
        since: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Run `provisioner fleet` on a broker's host
    Fleet(remote::RemoteArgs),
    /// Run `provisioner pool` on a broker's host
    Pool(remote::RemoteArgs),
    /// Patch and reboot the edge hosts, one at a time
    Maintain(RollArgs),
    /// Create, list and prove backups of the platform's secrets and data, with the clusters' backups
    Backup(backup::BackupArgs),
    /// Install the platform on new hosts from a backup or from the recovery file
    Restore {
        #[command(flatten)]
        from: backup::BackupFile,
        /// Replace all of the backup's secrets, as after a break-in. It is implied if the restore finds that they were replaced before
        #[arg(long)]
        rotate: bool,
        #[command(flatten)]
        trust: TrustArgs,
        #[command(flatten)]
        apply: ApplyArgs,
    },
    /// Manage a running cluster again that the broker has no record of
    ///
    /// The cluster's owner and hosts are read from the order that the broker has sealed and stored on its masters. With the pool,
    /// you need SSH access to those hosts. A restore does this by itself for the masters that it can reach.
    Adopt {
        /// Name in `pool.hosts` of one of the cluster's masters, or of its only host. With another provider, the cluster's ID
        host: String,
        #[command(flatten)]
        trust: TrustArgs,
    },
    /// Show certificate expiry, and renew certificates
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Maintain the route registry's etcd
    Etcd(EtcdArgs<NoFile>),
    /// Show or break the locks on the edge hosts
    Lock(lock::LockArgs<NoFile>),
    /// Remove the platform from all edge hosts, with its secrets and the clusters' backups
    Destroy {
        #[command(flatten)]
        destroy: reset::DestroyArgs<NoFile>,
        /// Continue even if the broker has clusters, or cannot be asked. They keep running, unreachable and unmanaged
        #[arg(long)]
        abandon_clusters: bool,
    },
    /// Renew this edge host's certificates
    #[command(hide = true)]
    Renew { name: String, address: IpAddr },
    /// Install this host's security updates and reboot it, if that is due
    #[command(hide = true)]
    Patch,
    /// Print the problems of this edge host's router
    #[command(hide = true)]
    Probe { zone: String },
}

#[derive(Debug, Subcommand)]
enum CertsCommand {
    /// Show when each certificate expires, and any problem with it
    Status(certs::StatusArgs<NoFile>),
    /// Renew every certificate, each with a new key
    Renew {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

// In place of a cluster's file options: the platform's are global.
#[derive(Debug, Args)]
struct NoFile {}

#[derive(Debug, Args)]
struct ChangeArgs {
    /// Remove this lost edge host, which is no longer in the file, without connecting to it. If etcd has no quorum without these
    /// hosts, it is rebuilt from a remaining member. Also takes an address that responds, but is no longer a lost host's. May be repeated
    #[arg(long, value_name = "HOST")]
    abandon: Vec<String>,
    /// Leave out this host, which is down and will return. It is cut off from the others until an `apply` includes it. May be repeated
    #[arg(long, value_name = "HOST")]
    without: Vec<String>,
    /// Open a new router to clients, or use a new CA, although this cluster does not have it. May be repeated
    #[arg(long, value_name = "CLUSTER")]
    skip: Vec<String>,
    /// Generate a new password for this account. May be repeated
    #[arg(long, value_name = "ACCOUNT")]
    new_password: Vec<String>,
    /// Also revoke the service bindings of the accounts that get a new password, since kubeconfigs outlast it
    #[arg(long)]
    revoke_bindings: bool,
    /// Apply the file although it undoes a change that was applied from another machine
    #[arg(long)]
    revert: bool,
}

#[derive(Debug, Args)]
struct TrustArgs {
    /// Adopt these orders, and no others, although only a retired backup key proves them: IDs separated by commas, or `none`
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    trust_orders: Option<Vec<String>>,
}

#[derive(Debug, Args)]
struct ApplyArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Take over the hosts' locks even if their holder is still active
    #[arg(long)]
    force_lock: bool,
}

impl ChangeArgs {
    fn options(&self, rotate: &[Secret]) -> Result<ApplyOptions> {
        ensure!(
            !self.revoke_bindings
                || !self.new_password.is_empty()
                || rotate.contains(&Secret::Passwords),
            "--revoke-bindings needs a new password: add --new-password ACCOUNT"
        );
        Ok(ApplyOptions {
            departures: Departures {
                abandon: self.abandon.iter().cloned().collect(),
                ..Departures::default()
            },
            platform: Options {
                skip: self.skip.clone(),
                new_passwords: self.new_password.clone(),
                revoke_bindings: self.revoke_bindings,
                revert: self.revert,
                rotate: rotate.iter().copied().collect(),
                without: self.without.iter().cloned().collect(),
                ..Options::default()
            },
            ..ApplyOptions::default()
        })
    }
}

impl PlatformArgs {
    fn wanted(&self) -> Result<Wanted> {
        let spec = read_as(&self.file, PlatformSpec::parse)?;
        let lint = Lint::of::<PlatformSpec>(&self.file);
        ensure!(lint.files.is_empty(), "{}", lint.files.join("\n"));
        output::warn(&lint.values);
        Ok(Wanted::platform(spec)?)
    }

    fn hosts(&self) -> SpecArgs {
        SpecArgs {
            file: self.file.clone(),
            ssh_config: self.ssh_config.clone(),
            is_here: false,
        }
    }

    fn open(&self, yes: bool) -> Result<(Wanted, Environment<'static>)> {
        let wanted = self.wanted()?;
        let mut environment = self.hosts().interruptible(Scope::Platform, true)?;
        environment.approve = approver(Scope::Platform, &wanted.spec, Approval::default(), yes);
        Ok((wanted, environment))
    }

    fn status(&self) -> Result<platform::operations::PlatformStatus> {
        let spec = read_as(&self.file, PlatformSpec::parse)?;
        let releases = &spec.catalog.value.releases;
        let has_bundles = spec.bundle.exists() && releases.iter().all(|it| it.bundle.exists());
        let environment = self.hosts().interruptible(Scope::Platform, true)?;
        if has_bundles {
            return Ok(platform::operations::status(&self.wanted()?, &environment)?);
        }
        let scratch = tempfile::tempdir()?;
        let wanted =
            platform::operations::with_installed_bundles(spec, scratch.path(), &environment)?;
        Ok(platform::operations::status(&wanted, &environment)?)
    }

    fn apply(
        &self,
        args: &ApplyArgs,
        restore: Option<(&backup::BackupFile, &TrustArgs)>,
        rotates: bool,
    ) -> Result<u8> {
        let (wanted, environment) = self.open(args.yes)?;
        let secrets = if rotates {
            all_secrets(&wanted)?
        } else {
            Vec::new()
        };
        let mut options = args.change.options(&secrets)?;
        options.force_lock = args.force_lock;
        if let Some((backup, trust)) = restore {
            options.platform.backup = Some(backup.backup(&wanted)?);
            options
                .platform
                .trusted_orders
                .clone_from(&trust.trust_orders);
        }
        let result = operations::apply(&wanted, &options, &environment).map(drop);
        self.update_recovery_file(&wanted, &options, &result, &environment)?;
        if result.is_ok() {
            let status = platform::operations::status(&wanted, &environment)?;
            output::print(&text::next_steps(&wanted.source()?.spec, &status))?;
        }
        exit_code(result)
    }

    /// Also after a run that has failed partway, since the platform may take orders or have new secrets by then.
    fn update_recovery_file(
        &self,
        wanted: &Wanted,
        options: &ApplyOptions,
        run: &Result<(), Error>,
        environment: &Environment<'_>,
    ) -> Result<()> {
        if !matches!(
            run,
            Ok(()) | Err(Error::StepFailed(_) | Error::Blocked(_) | Error::Incomplete { .. })
        ) {
            return Ok(());
        }
        let file = RecoveryFile::beside(&self.file, wanted.spec.dns.zone.as_str());
        let updated = platform::operations::update_recovery_file(
            wanted,
            &file,
            &options.platform.without,
            environment,
        )
        .with_context(|| format!("cannot update the recovery file {}", file.path.display()));
        match updated {
            Err(error) if run.is_err() || wanted.source()?.spec.backups.is_some() => {
                output::complain(&format!("warning: {error:#}\n"));
                Ok(())
            }
            updated => updated.context("all changes are applied, but the platform has no off-site backups, so fix this and apply again"),
        }
    }

    fn rotate(&self, args: &ApplyArgs, secrets: &[Secret], all: bool) -> Result<u8> {
        let (wanted, environment) = self.open(args.yes)?;
        let secrets = if all {
            all_secrets(&wanted)?
        } else {
            secrets.to_vec()
        };
        let mut options = args.change.options(&secrets)?;
        options.force_lock = args.force_lock;
        let result = platform::operations::rotate(&wanted, &options, &environment);
        self.update_recovery_file(&wanted, &options, &result, &environment)?;
        let code = exit_code(result)?;
        if code == OK {
            output::print(match wanted.source()?.spec.backups {
                Some(_) => "The secrets are replaced.\n",
                None => {
                    "The secrets are replaced. Earlier backups have the old ones: run `provisioner platform backup create`.\n"
                }
            })?;
        }
        Ok(code)
    }
}

fn all_secrets(wanted: &Wanted) -> Result<Vec<Secret>> {
    let secrets = rotation::all_secrets(wanted.source()?);
    if !secrets.contains(&Secret::SshKey) {
        output::complain("warning: the SSH key on your provider's hosts is not replaced\n");
    }
    Ok(secrets.into_iter().collect())
}

pub(crate) fn run(args: &PlatformArgs) -> Result<u8> {
    let lines = match &args.command {
        Command::Init(init) => vec![init.write(&args.file)?],
        Command::Plan { change, json } => {
            let planned = args.open(false).and_then(|(wanted, environment)| {
                Ok(platform::operations::plan(
                    &wanted,
                    &change.options(&[])?,
                    &environment,
                )?)
            });
            let (plan, problems) = crate::cli::plan::with_json_error(planned, &args.file, *json)?;
            return crate::cli::plan::report(Scope::Platform, &plan, &problems, true, *json);
        }
        Command::Apply(apply) => return args.apply(apply, None, false),
        Command::Restore {
            from,
            rotate,
            trust,
            apply,
        } => return args.apply(apply, Some((from, trust)), *rotate),
        Command::Adopt { host, trust } => {
            let (wanted, environment) = args.open(false)?;
            let trusted = trust.trust_orders.as_deref().unwrap_or_default();
            return exit_code(platform::operations::adopt_trusting(
                &wanted,
                host,
                trusted,
                &environment,
            ));
        }
        Command::Rotate {
            secrets,
            all,
            apply,
        } => return args.rotate(apply, secrets, *all),
        Command::Audit { since, json } => {
            let spec = read_as(&args.file, PlatformSpec::parse)?;
            let entries = platform::operations::audit_log(
                &spec,
                since,
                &args.hosts().environment(Scope::Platform)?,
            )?;
            output::print(&match json {
                true => serde_json::to_string_pretty(&entries)? + "\n",
                false => text::audit_log(&entries),
            })?;
            return Ok(OK);
        }
        Command::Check => {
            let wanted = args.wanted()?;
            let (spec, pool) = (&wanted.spec, &wanted.source()?.spec.pool);
            let pooled = pool.iter().flat_map(|pool| &pool.value.hosts);
            let of_edge = spec.hosts().map(|(_, host)| &host.ssh);
            let problems = crate::cli::check::ssh_keys(of_edge.chain(pooled.map(|host| &host.ssh)));
            anyhow::ensure!(problems.is_empty(), problems.join("\n"));
            let platform = &wanted.source()?.spec;
            if let Some(openstack) = &platform.openstack {
                crate::cli::openstack::check(&openstack.value)?;
            }
            let mut lines = vec![format!(
                "{} is valid: zone {}, {} edge host(s).",
                args.file.display(),
                spec.dns.zone,
                platform.routers.len()
            )];
            if let Some(problem) = platform::operations::missing_backups(wanted.source()?) {
                output::warn(&[problem.what]);
            }
            lines.extend(deny_list::describe_files(platform)?);
            if platform.served_dns().is_some() {
                lines.extend(text::dns_records(platform).lines().map(str::to_owned));
            }
            lines
        }
        Command::Certs(CertsCommand::Status(status)) => {
            let (wanted, environment) = args.open(false)?;
            return certs::status(status, &wanted, &environment);
        }
        Command::Certs(CertsCommand::Renew { yes }) => {
            let (wanted, environment) = args.open(*yes)?;
            return exit_code(operations::renew(&wanted, &environment));
        }
        Command::Etcd(etcd) => {
            let EtcdCommand::Defragment { yes, .. } = etcd.command;
            let (wanted, environment) = args.open(yes)?;
            return exit_code(operations::defragment(&wanted, &environment));
        }
        Command::Lock(command) => {
            let spec = read_as(&args.file, PlatformSpec::parse)?.edge;
            return lock::run_on(command, &spec, &args.hosts().environment(Scope::Platform)?);
        }
        Command::Destroy {
            destroy,
            abandon_clusters,
        } => {
            let (spec, hosts) = (read_as(&args.file, PlatformSpec::parse)?.edge, args.hosts());
            if !abandon_clusters {
                platform::operations::ensure_unused(
                    &args.wanted()?,
                    &hosts.environment(Scope::Platform)?,
                )?;
            }
            let what = format!("the platform of {}", spec.dns.zone);
            return reset::destroy_hosts(destroy, &spec, &what, || {
                hosts.interruptible(Scope::Platform, true)
            });
        }
        Command::Status { json } => {
            let status = args.status()?;
            output::print(&if *json {
                serde_json::to_string_pretty(&status)? + "\n"
            } else {
                text::status(&status)
            })?;
            return Ok(if status.healthy { OK } else { FAILED });
        }
        Command::Password { account } => {
            let spec = read_as(&args.file, PlatformSpec::parse)?;
            vec![platform::operations::password(
                &spec,
                account,
                &args.hosts().environment(Scope::Platform)?,
            )?]
        }
        Command::Fleet(command) => return command.run(&args.hosts(), "fleet"),
        Command::Pool(command) => return command.run(&args.hosts(), "pool"),
        Command::Maintain(roll) => {
            let (wanted, environment) = args.open(roll.yes)?;
            return roll.run(|it| operations::maintain(&wanted, it, &environment));
        }
        Command::Backup(backup) => return Ok(output::print(&backup.run(args)?).map(|()| OK)?),
        Command::Renew { name, address } => {
            let renewed = renewal::renew(&Host {
                name: name.clone(),
                address: *address,
                size: Size::Small,
                ssh: Ssh::default(),
            })?;
            renewed.iter().map(|it| format!("renewed {it}")).collect()
        }
        Command::Patch => platform::operations::patches::run().map(|()| Vec::new())?,
        Command::Probe { zone } => edge_host::problems(zone),
    };
    output::print(&String::from_iter(lines.into_iter().map(|it| it + "\n")))?;
    Ok(OK)
}
