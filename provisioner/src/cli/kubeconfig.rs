//! `provisioner kubeconfig`: the way to a cluster's API through the router, as kubectl reads it.

mod merge;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use config::cluster::ClusterSpec;
use daemon::files::{self, Replacement};
use daemon::output;

use super::credentials;
use crate::operations::Environment;
use crate::operations::credentials::kubeconfig::router_ca;
use crate::operations::credentials::{Access, Role};

/// Longest file with authorities: the system's own bundles have some 250 KiB.
const LONGEST_CA: u64 = 1024 * 1024;

/// `provisioner kubeconfig`.
#[derive(Debug, Args)]
pub(super) struct KubeconfigArgs {
    /// Lifetime of the credential: 10m to 365d
    #[arg(long, value_name = "DURATION", default_value = "12h", value_parser = credentials::expiry)]
    expires: Duration,
    #[command(flatten)]
    file: FileArgs,
}

/// Where a kubeconfig goes, and whom it trusts.
#[derive(Debug, Args)]
pub(super) struct FileArgs {
    /// Write the kubeconfig to this file, with mode 0600; default: standard output
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Overwrite the file if it exists
    #[arg(long, requires = "output")]
    force: bool,
    /// Add it to your kubeconfig (--output, $KUBECONFIG or ~/.kube/config) and make it the current context
    #[arg(long, conflicts_with = "force")]
    merge: bool,
    /// PEM file of the CAs that sign the router's certificate; default: the system's CAs
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

/// A kubeconfig with everything but its token.
#[derive(Debug)]
pub(super) struct Kubeconfig {
    pub(super) ca: Option<String>,
    file: Option<Replacement>,
    /// The kubeconfig that it is merged into.
    existing: Option<serde_json::Value>,
}

/// Runs it; gives the exit status.
pub(super) fn run(
    args: &KubeconfigArgs,
    cluster: &ClusterSpec,
    environment: &Environment<'_>,
) -> anyhow::Result<u8> {
    let access = Access {
        name: credentials::own_name()?,
        role: Role::ClusterAdmin,
        namespace: None,
        expires: args.expires,
    };
    credentials::hand_out(&access, &args.file, cluster, environment)
}

impl FileArgs {
    /// Everything that can go wrong without a credential, so that none is made in vain.
    pub(super) fn prepare(&self, cluster: &ClusterSpec) -> anyhow::Result<Kubeconfig> {
        let ca = match (cluster.edge.api.passthrough, &self.ca) {
            (false, file) => file.as_deref().map(authorities).transpose()?,
            (true, None) => None,
            (true, Some(_)) => bail!(
                "--ca does not apply with `edge.api.passthrough`: omit it, and the kubeconfig trusts the cluster's CA"
            ),
        };
        if self.merge {
            let (file, existing) = merge::open(self.output.clone())?;
            let (file, existing) = (Some(file), Some(existing));
            return Ok(Kubeconfig { ca, file, existing });
        }
        let begin = |place: &PathBuf| {
            if !self.force && place.symlink_metadata().is_ok() {
                bail!(
                    "{} already exists: use --force to overwrite it",
                    place.display()
                );
            }
            Replacement::begin(place, 0o600).with_context(|| place.display().to_string())
        };
        let file = self.output.as_ref().map(begin).transpose()?;
        Ok(Kubeconfig {
            ca,
            file,
            existing: None,
        })
    }
}

impl Kubeconfig {
    /// Writes it down. Others than its owner cannot read the file at any time.
    pub(super) fn finish(self, text: &str) -> anyhow::Result<()> {
        let text = match self.existing {
            Some(existing) => merge::into(existing, text),
            None => text.to_owned(),
        };
        let Some(mut file) = self.file else {
            return Ok(output::print(&text)?);
        };
        let place = file.place().display().to_string();
        file.write_all(text.as_bytes())
            .and_then(|()| file.finish())
            .context(place)
    }
}

/// The certificates of a PEM file.
fn authorities(file: &Path) -> anyhow::Result<String> {
    router_ca(
        &files::read_bounded(file, LONGEST_CA)?,
        &file.display().to_string(),
    )
}
