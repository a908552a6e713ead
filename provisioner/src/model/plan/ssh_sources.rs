//! Who may use SSH on a cluster's hosts if `firewall.ssh_from` does not say. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Seen, View};
use crate::model::render::nodeguard::{MAX_SSH_CLIENTS, SSH_CLIENTS};

/// The addresses from which a host or any master has been managed, also in this run. A worker's report counts only for that worker.
pub(crate) fn clients(view: &View<'_>, seen: &Seen<'_>) -> BTreeSet<IpAddr> {
    let hosts = || [seen].into_iter().chain(view.masters());
    let current = hosts().filter_map(|it| it.facts.setup.ssh_client);
    let stored = hosts().filter_map(|it| it.facts.answer(SSH_CLIENTS));
    let stored = stored.flat_map(str::lines).filter_map(|it| it.parse().ok());
    // Those are admitted for as long as the file lists them, and no longer.
    let is_listed = |client: &IpAddr| {
        client.is_loopback()
            || view.spec.brokers.contains(client)
            || view.peers.iter().any(|it| it.address == *client)
    };
    let mut clients = BTreeSet::new();
    for client in current.chain(stored).filter(|it| !is_listed(it)) {
        if clients.len() < MAX_SSH_CLIENTS {
            clients.insert(client);
        }
    }
    clients
}
