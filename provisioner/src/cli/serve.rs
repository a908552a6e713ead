//! `provisioner serve`.

use std::path::PathBuf;

use anyhow::{Result, bail};
use broker::service::Service;
use clap::Args;
use daemon::logging::{self, LogFormat};
use daemon::output;

use super::OK;
use crate::service::Provisioner;

#[derive(Debug, Args)]
pub(super) struct ServeArgs {
    /// The broker's configuration file
    #[arg(
        long,
        short,
        value_name = "FILE",
        default_value = "/etc/gatehouse/broker.yaml"
    )]
    config: PathBuf,
    /// Validate the configuration, the plans, the pool and every file that they name, then exit. For root, the check runs as the unit's user
    #[arg(long)]
    check: bool,
    /// Log format
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    /// Log filter, such as `debug`; default: $RUST_LOG or `info`
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

pub(super) fn run(args: &ServeArgs) -> Result<u8> {
    if args.check {
        super::unit_user::switch(&args.config)?;
    }
    let service = Service::load(&args.config)?;
    let pool = super::pool::file_of(&service.config.provider).and_then(Result::ok);
    let driver = Provisioner::new(&service, pool)?;
    let examples = service.check(&driver)?;
    let mut lint = super::check::broker(&args.config, &service.config, &examples)?;
    if let Some(warning) = service.config.backups.quota_warning(&service.plans) {
        lint.values
            .push(format!("{}: {warning}", args.config.display()));
    }
    if args.check && !lint.files.is_empty() {
        bail!("{}", lint.files.join("\n"));
    }
    // A broker that cannot create clusters must still start, to serve the existing ones.
    output::warn(&lint.into_warnings());
    if let Err(error) = sandbox::check() {
        output::complain(&format!(
            "warning: every backup will fail its verification: {error}\n"
        ));
    }
    if args.check {
        output::warn(&super::check::host_keys(&service.config)?);
        let plans: Vec<&str> = service
            .plans
            .plans
            .iter()
            .map(|it| it.name.as_str())
            .collect();
        output::print(&format!(
            "{} is valid: Kubernetes {} in the plans {}\n",
            args.config.display(),
            service.plans.latest().kubernetes,
            plans.join(", ")
        ))?;
        return Ok(OK);
    }
    let logs = logging::start(args.log_format, args.log.as_deref(), None)?;
    let result = service.run(Box::new(driver));
    logs.finish();
    result.map(|()| OK)
}
