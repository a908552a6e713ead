//! A reload in place of an upgrade, where that has the same effect.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use config::router::RouterConfig;

use crate::acme;
use crate::control::Control;

/// The versions of the files that a router reads only when it starts.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::start) struct StartFiles {
    binary: Option<Version>,
    encryption_key: Option<Version>,
}

/// Device, inode and modification time.
type Version = (u64, u64, i64, i64);

impl StartFiles {
    /// Those of this process.
    pub(in crate::start) fn of(config: &RouterConfig) -> Self {
        Self::with_binary(Path::new("/proc/self/exe"), config)
    }

    fn with_binary(binary: &Path, config: &RouterConfig) -> Self {
        let key = config
            .acme
            .as_ref()
            .and_then(|it| it.encryption_key.as_deref());
        Self {
            binary: version(binary),
            encryption_key: key.and_then(version),
        }
    }
}

/// Reloads, and returns whether a new process would change nothing more. After an error the result is false, so that
/// the upgrade reports it. Blocks.
pub(in crate::start) fn try_reload(control: &Control, files: &StartFiles) -> bool {
    let config = control.started();
    next_binary().is_some_and(|it| StartFiles::with_binary(&it, config) == *files)
        && control.reload().is_ok_and(|it| it.needs_restart.is_empty())
        && acme::check(config).is_ok()
        && config
            .registry
            .iter()
            .all(|it| registry::check::check(it).is_ok())
}

/// The file that an upgrade would run.
fn next_binary() -> Option<PathBuf> {
    let program = PathBuf::from(std::env::args_os().next()?);
    if program.components().count() > 1 {
        return Some(program);
    }
    std::env::split_paths(&std::env::var_os("PATH")?)
        .map(|directory| directory.join(&program))
        .find(|it| it.is_file())
}

fn version(file: &Path) -> Option<Version> {
    let it = file.metadata().ok()?;
    Some((it.dev(), it.ino(), it.mtime(), it.mtime_nsec()))
}
