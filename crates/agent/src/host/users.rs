//! The host's users. A static binary sees only those in `/etc/passwd`, so `getent` is asked for others, such as LDAP's.

use anyhow::{Context as _, Result};
use nix::unistd::{Gid, Group, Uid, User};

use super::run;

/// The user of this name, and the group of the same name or else the user's primary group.
pub(super) fn owner(name: &str) -> Result<(Uid, Gid)> {
    let id = |database, field| getent(database, name, field)?.parse::<u32>().ok();
    let user = User::from_name(name)?.map(|it| (it.uid, it.gid));
    let (uid, primary) = user
        .or_else(|| Some((id("passwd", 2)?.into(), id("passwd", 3)?.into())))
        .with_context(|| format!("user `{name}` does not exist"))?;
    let group = Group::from_name(name)?.map(|it| it.gid);
    Ok((
        uid,
        group
            .or_else(|| id("group", 2).map(Gid::from))
            .unwrap_or(primary),
    ))
}

/// The user's name, or its ID if it has none.
pub(super) fn name(uid: u32) -> String {
    let user = User::from_uid(uid.into()).ok().flatten();
    let uid = uid.to_string();
    user.map(|it| it.name)
        .or_else(|| getent("passwd", &uid, 0))
        .unwrap_or(uid)
}

fn getent(database: &str, key: &str, field: usize) -> Option<String> {
    let entry = run::system(&["getent", "--", database, key], 10).ok()?;
    entry.split(':').nth(field).map(str::to_owned)
}
