//! Runs a command as the broker's user.

use std::ffi::CString;
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context as _, Result};
use config::broker::BrokerConfig;
use nix::unistd::{self, Uid, User};

/// Makes root the owner of the broker's directories, and returns its name. ssh then has that user's keys and known hosts, root
/// runs nothing that the user can configure, and every new file stays usable for the broker.
pub(super) fn become_owner(config: &BrokerConfig) -> Result<Option<String>> {
    let directories = [&config.state, &config.backups.directory];
    let found = directories
        .into_iter()
        .find_map(|it| Some((it, it.metadata().ok()?)));
    let Some((directory, metadata)) =
        found.filter(|it| it.1.uid() != 0 && unistd::geteuid().is_root())
    else {
        return Ok(None);
    };
    let owner = Uid::from_raw(metadata.uid());
    let switch = || {
        let user = User::from_uid(owner)?;
        match &user {
            Some(user) => unistd::initgroups(&CString::new(&*user.name)?, user.gid)?,
            None => unistd::setgroups(&[])?,
        }
        unistd::setgid(user.as_ref().map_or(metadata.gid().into(), |it| it.gid))?;
        unistd::setuid(owner)?;
        anyhow::Ok(Some(user.map_or_else(|| owner.to_string(), |it| it.name)))
    };
    switch().with_context(|| {
        format!(
            "cannot become user {owner}, who owns {}",
            directory.display()
        )
    })
}
