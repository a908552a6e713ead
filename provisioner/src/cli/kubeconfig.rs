//! Writes a kubeconfig to a file or to standard output, or merges it into the user's.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use config::cluster::ClusterSpec;
use daemon::files::{self, Replacement};
use daemon::output;

use crate::operations::credentials::kubeconfig::router_ca;

/// Longest file with authorities: the system's own bundles have some 250 KiB.
const LONGEST_CA: u64 = 1024 * 1024;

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
    /// The files that it is merged into.
    merged_into: Option<Vec<PathBuf>>,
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
            let paths = match &self.output {
                Some(file) => vec![file.clone()],
                None => kubeconfig::paths()?,
            };
            kubeconfig::check(&paths)?;
            return Ok(Kubeconfig {
                ca,
                file: None,
                merged_into: Some(paths),
            });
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
            merged_into: None,
        })
    }
}

impl Kubeconfig {
    /// Writes it. Only its owner can read a new file, at any time.
    pub(super) fn finish(self, text: &str) -> anyhow::Result<()> {
        if let Some(paths) = self.merged_into {
            return kubeconfig::add_to(&paths, &entry_of(text));
        }
        let Some(mut file) = self.file else {
            return Ok(output::print(text)?);
        };
        let place = file.place().display().to_string();
        file.write_all(text.as_bytes())
            .and_then(|()| file.finish())
            .context(place)
    }
}

/// The only context of a kubeconfig that the provisioner has issued.
fn entry_of(issued: &str) -> kubeconfig::Entry {
    let root = config::document::parse(issued).root;
    let config = root.expect("an issued kubeconfig is valid YAML").to_json();
    let text = |value: &serde_json::Value| value.as_str().map(str::to_owned);
    kubeconfig::Entry {
        name: text(&config["current-context"]).unwrap_or_default(),
        cluster: config["clusters"][0]["cluster"].clone(),
        user_name: text(&config["users"][0]["name"]).unwrap_or_default(),
        user: config["users"][0]["user"].clone(),
        // An earlier credential may have left its own namespace.
        namespace: text(&config["contexts"][0]["context"]["namespace"])
            .or(Some("default".to_owned())),
    }
}

/// The certificates of a PEM file.
fn authorities(file: &Path) -> anyhow::Result<String> {
    router_ca(
        &files::read_bounded(file, LONGEST_CA)?,
        &file.display().to_string(),
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_merge_keeps_the_other_entries_as_they_were_written() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("config");
        fs::write(
            &file,
            "kind: Config\nusers: [{name: other, user: {token: 0123}}]\n",
        )
        .unwrap();
        let issued = "clusters: [{name: a, cluster: {server: s}}]\nusers: [{name: a-ci, user: {token: t}}]\n\
                      contexts: [{name: a, context: {cluster: a, user: a-ci, namespace: web}}]\ncurrent-context: a\n";
        let merged_into = Some(vec![file.clone()]);
        let kubeconfig = Kubeconfig {
            ca: None,
            file: None,
            merged_into,
        };
        kubeconfig.finish(issued).unwrap();
        let merged = fs::read_to_string(file).unwrap();
        for line in [
            "token: 0123",
            "token: t",
            "server: s",
            "user: a-ci",
            "namespace: web",
            "current-context: a",
        ] {
            assert!(merged.replace('"', "").contains(line), "{line}: {merged}");
        }
    }
}
