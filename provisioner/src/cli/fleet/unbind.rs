//! `provisioner fleet unbind`.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use broker::admin::client::{BindingReport, BindingSelection, Client};
use clap::Args;
use daemon::output;

use crate::cli::terminal::agreed;
use crate::cli::{FAILED, OK};
use crate::model::untrusted;

/// How long it waits while no further binding is revoked.
const MAX_STALL: Duration = Duration::from_mins(2);

#[derive(Debug, Args)]
pub(super) struct UnbindArgs {
    /// Name or instance ID of the cluster
    #[arg(required_unless_present = "account")]
    cluster: Option<String>,
    /// ID of the binding, as `fleet run CLUSTER credentials list` shows it [default: all]
    binding: Option<String>,
    /// Revoke the bindings of all clusters that this account has ordered, and its API tokens
    #[arg(long, conflicts_with = "cluster")]
    account: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(super) fn run(client: &Client, args: &UnbindArgs) -> Result<u8> {
    let selection = match &args.cluster {
        Some(cluster) => BindingSelection::Cluster(cluster.clone(), args.binding.clone()),
        None => BindingSelection::Account(args.account.clone().unwrap_or_default()),
    };
    let count = client.bindings(&selection)?.len();
    ensure!(
        count > 0 || args.binding.is_none(),
        "the cluster has no such binding: see `provisioner fleet run CLUSTER credentials list`"
    );
    let tokens = if args.account.is_some() {
        " and the account's API tokens"
    } else {
        ""
    };
    if (count > 0 || args.account.is_some())
        && !args.yes
        && !agreed(&format!(
            "The kubeconfigs of {count} binding(s){tokens} will stop working."
        ))?
    {
        return Ok(FAILED);
    }
    let revoked = BTreeSet::from_iter(
        client
            .unbind(&selection)?
            .into_iter()
            .map(|it| it.credential),
    );
    let (mut count, mut since) = (revoked.len(), Instant::now());
    while count > 0 {
        thread::sleep(Duration::from_millis(500));
        let mut left = client.bindings(&selection)?;
        left.retain(|it| revoked.contains(&it.credential));
        if left.len() < count {
            (count, since) = (left.len(), Instant::now());
        } else if since.elapsed() > MAX_STALL {
            bail!(
                "these bindings are still valid: repair their clusters before the next attempt{}",
                String::from_iter(left.iter().map(line))
            );
        }
    }
    output::print(&format!("Revoked {} binding(s).\n", revoked.len()))?;
    Ok(OK)
}

fn line(binding: &BindingReport) -> String {
    let error = binding.error.as_deref().unwrap_or("in progress");
    format!(
        "\n  {}",
        untrusted::line(&format!("{} {}: {error}", binding.cluster, binding.id))
    )
}
