//! The operator's own list of a cluster's hosts, as earlier versions of `cluster.yaml` had them.
//!
//! Masters say which hosts have left the file. The provisioner connects to such a host only if it is in this list, and in the
//! way that this list says.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use daemon::files::Replacement;

use crate::model::plan::View;
use crate::model::state::Record;

/// Empty if the cluster was never applied from this machine.
pub(crate) fn read(file: &Path) -> Result<Vec<Record>> {
    let read = || match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        text => anyhow::Ok(serde_json::from_slice(&text?)?),
    };
    read().with_context(|| {
        format!(
            "cannot read {} (delete it, and the next apply writes a new one)",
            file.display()
        )
    })
}

/// Keeps the hosts of `cluster.yaml`, and those that the cluster has yet to forget.
pub(crate) fn write(file: &Path, view: &View<'_>) -> Result<()> {
    let mut hosts = Record::all(view.spec);
    hosts.extend(view.former_hosts().cloned());
    let write = || {
        fs::create_dir_all(file.parent().unwrap_or(file))?;
        let mut new = Replacement::begin(file, 0o600)?;
        new.write_all(&serde_json::to_vec_pretty(&hosts)?)?;
        anyhow::Ok(new.finish()?)
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}
