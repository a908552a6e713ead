//! Folders that persistent volumes are on workers.

use agent::component::{Component, Trace};
use agent::storage::volume::{STATIC_ROOT, directory};

use super::{Context, empty, text};

/// They go with the host's other traces of the cluster, and with them what pods kept there.
pub const FOLDER: &str = STATIC_ROOT;

pub(super) fn component(context: &Context<'_>) -> Component {
    let count = context.spec.volumes.map_or(0, |it| it.count);
    let make = ["/bin/mkdir", "--parents"].map(str::to_owned);
    Component {
        // Another count is a change, after which the folders are made.
        files: vec![text("/etc/gatehouse/volumes", format!("{count}\n"))],
        commands: vec![make.into_iter().chain((1..=count).map(directory)).collect()],
        leaves: vec![Trace::Folder(FOLDER.to_owned())],
        ..empty("volumes")
    }
}
