//! The list of the pool's hosts that a rotation could not reach, and that may therefore still accept an old SSH key of the broker.
//!
//! The step that removes the old key writes the list to the masters before the record calls the rotation complete. A host leaves
//! the list only when that key has been removed from it.

use std::collections::BTreeSet;

use agent::call::Call;
use agent::protocol::{NewFile, Source};
use anyhow::Result;
use config::platform::PlatformSpec;

use crate::host::site::Site;
use crate::model::plan::View;

/// It has one name on each line.
pub(super) const PATH: &str = "/var/lib/gatehouse/unrevoked-hosts";

/// The hosts of the pool that any reachable master lists, and on which the broker uses its own key.
pub(crate) fn listed(view: &View<'_>, spec: &PlatformSpec) -> Vec<String> {
    let lists = view.masters().filter_map(|seen| seen.facts.answer(PATH));
    let names = BTreeSet::from_iter(lists.flat_map(str::lines));
    let hosts = spec.pool.iter().flat_map(|pool| &pool.value.hosts);
    hosts
        .filter(|host| host.ssh.key.is_none() && names.contains(host.name.as_str()))
        .map(|host| host.name.clone())
        .collect()
}

/// Replaces the list on every connected master.
pub(super) fn replace(site: &Site<'_>, names: &[&str]) -> Result<()> {
    site.connected_masters()
        .try_for_each(|master| write(site, master, names))
}

/// Takes the hosts that have only the current key off the list.
pub(super) fn remove(site: &Site<'_>, is_revoked: impl Fn(&str) -> bool) -> Result<()> {
    for master in site.connected_masters() {
        // A list that is missing or unreadable stays as it is, so `status` keeps warning and the next `apply` tries again.
        let Ok(list) = site.ask(master, Call::File(PATH.to_owned()), 30) else {
            continue;
        };
        write(
            site,
            master,
            &Vec::from_iter(list.lines().filter(|name| !is_revoked(name))),
        )?;
    }
    Ok(())
}

fn write(site: &Site<'_>, master: &str, names: &[&str]) -> Result<()> {
    let file = NewFile {
        path: PATH.to_owned(),
        mode: 0o644,
        owner: None,
        source: Source::Text(names.join("\n")),
    };
    site.write(master, vec![file])
}
