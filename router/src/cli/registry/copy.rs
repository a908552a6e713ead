//! `router registry copy`.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use config::router::{RegistryStore, RouterConfig};
use daemon::output;
use registry::copy::{Copied, CopyError, Place, fill};
use registry::store::embedded::FILE_NAME;
use serde_json::json;

use crate::cli::OK;

#[derive(Debug, Args)]
pub(super) struct CopyArgs {
    /// Source store: a router.yaml that configures it, or the directory of an embedded store
    /// (`registry.state`)
    #[arg(long, value_name = "STORE")]
    from: PathBuf,
    /// Target store, in the same form as --from
    #[arg(long, value_name = "STORE")]
    to: PathBuf,
    /// Delete the target's existing data. Without this flag, the target may contain only records
    /// that routers write on their own
    #[arg(long)]
    replace: bool,
}

pub(super) fn run(args: &CopyArgs, as_json: bool) -> anyhow::Result<u8> {
    let (from, to) = (place(&args.from)?, place(&args.to)?);
    if from == to {
        bail!("--from and --to are the same store");
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let copied = runtime.block_on(async {
        let contents = from.contents().await?;
        let target = to.open().await?;
        fill(&target, &contents, args.replace).await
    });
    // Made by whoever asks, and opened by the router.
    if let Place::Folder(folder) = &to {
        hand_over(folder)?;
    }
    let copied = match copied {
        Err(error @ CopyError::Occupied(_)) => {
            bail!("{error}; nothing was changed: use --replace to overwrite it")
        }
        Err(error @ CopyError::Partly { .. }) => {
            bail!("{error}: run again with --replace to start over")
        }
        copied => copied?,
    };
    let text = if as_json {
        format!("{:#}\n", told(&copied))
    } else {
        for_people(&copied, args)
    };
    output::print(&text)?;
    Ok(OK)
}

/// The store that an argument names.
fn place(named: &Path) -> anyhow::Result<Place> {
    let folder = if named.is_dir() {
        named.to_owned()
    } else {
        let config = daemon::files::parse(named, RouterConfig::parse)
            .map_err(|errors| anyhow::anyhow!(errors.report()))?;
        let registry = config.registry;
        let registry =
            registry.with_context(|| format!("{}: has no registry section", named.display()))?;
        match registry.store {
            RegistryStore::Etcd(etcd) => return Ok(Place::Etcd(etcd)),
            RegistryStore::Embedded => registry.state,
        }
    };
    // Made here it would be nobody's whom the router runs as.
    let folder = fs::canonicalize(&folder).with_context(|| folder.display().to_string())?;
    Ok(Place::Folder(folder))
}

/// Gives a file that root made to the owner of its folder.
fn hand_over(folder: &Path) -> anyhow::Result<()> {
    let file = folder.join(FILE_NAME);
    let (Ok(owner), Ok(made)) = (fs::metadata(folder), fs::metadata(&file)) else {
        return Ok(());
    };
    if (owner.uid(), owner.gid()) == (made.uid(), made.gid()) || !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    chown(&file, Some(owner.uid()), Some(owner.gid()))
        .with_context(|| format!("cannot change the owner of {}", file.display()))
}

fn told(copied: &Copied) -> serde_json::Value {
    let expires_in = copied.soonest_end.map(|it| it.as_secs());
    json!({
        "copied": copied.inventory,
        "removed": copied.removed,
        "expires_in": expires_in,
    })
}

fn for_people(copied: &Copied, args: &CopyArgs) -> String {
    let (from, to) = (args.from.display(), args.to.display());
    let mut text = format!("copied {} from {from} to {to}\n", copied.inventory);
    if copied.removed > 0 {
        text.push_str(&format!(
            "deleted {} existing records from the target\n",
            copied.removed
        ));
    }
    if let Some(soonest) = copied.soonest_end {
        let seconds = soonest.as_secs();
        text.push_str(&format!(
            "announced routes expire in {seconds} s unless they are renewed: start the routers \
             now\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use registry::copy::Inventory;

    use super::*;

    #[test]
    fn the_earliest_expiry_is_reported() {
        let json = told(&Copied {
            inventory: Inventory::default(),
            removed: 0,
            soonest_end: Some(Duration::from_secs(60)),
        });
        assert_eq!(json["expires_in"], 60);
    }
}
