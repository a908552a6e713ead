//! The temporary files of one operation on an ordered cluster.

use std::path::{Path, PathBuf};

use broker::driver::Target;
use broker::model::failure::{Failure, FailureKind};
use config::broker::BrokerConfig;
use tempfile::TempDir;

use super::{parse, ssh_config};
use crate::operations::StateDirectory;

/// Its files are deleted when it is dropped.
pub(crate) struct Workspace {
    /// The file for `ssh -F`.
    pub(crate) ssh_config: Option<PathBuf>,
    /// The broker's record, which every broker can read, takes the place of a lasting inventory.
    pub(crate) state: StateDirectory,
    directory: TempDir,
}

impl Workspace {
    pub(crate) fn create(config: &BrokerConfig, target: &Target) -> Result<Self, Failure> {
        // The parser has then checked the addresses that go into the SSH configuration.
        target
            .previous
            .iter()
            .chain([&target.file])
            .chain(target.dead_workers.iter().map(|it| &it.file))
            .try_for_each(|it| parse(it, target).map(drop))?;
        let failed = |error| {
            Failure::new(
                FailureKind::Step,
                format!("cannot write a temporary directory: {error}"),
            )
        };
        let directory = TempDir::with_prefix("gatehouse-").map_err(failed)?;
        let ssh_config = ssh_config::write(
            directory.path(),
            target
                .hosts
                .values()
                .chain(target.dead_workers.iter().map(|it| &it.host)),
            config.ssh_config.as_deref(),
        );
        Ok(Self {
            ssh_config: ssh_config.map_err(failed)?,
            state: StateDirectory::new(directory.path().to_owned())
                .with_checksum_cache(config.state.join("checked")),
            directory,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }
}
