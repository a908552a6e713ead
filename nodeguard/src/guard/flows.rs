//! Keeps connection tracking consistent with the policy.

use std::cell::LazyCell;
use std::net::IpAddr;

use config::guard::Protocol;

use super::Guard;
use crate::compile::{Untracked, pinned};
use crate::conntrack_usage::ConntrackUsage;
use crate::nft::conntrack::{self, Fault, Flow};
use crate::policy::inbound::Link;
use crate::{socket_diag, sockets};

impl Guard {
    /// Lets SSH bypass the table while it is full.
    pub fn watch_conntrack(&mut self) {
        let usage = ConntrackUsage::read();
        let was_full = self.around.is_conntrack_full;
        // Without a limit, nothing could be read.
        if usage.limit > 0 && usage.is_full(was_full) != was_full {
            match was_full {
                true => tracing::info!(
                    usage.entries,
                    usage.limit,
                    "the connection tracking table has room again"
                ),
                false => tracing::warn!(
                    usage.entries,
                    usage.limit,
                    "the connection tracking table is almost full"
                ),
            }
            self.look_around(!was_full);
        }
    }

    /// Resets the TCP connections that sources on the deny list opened before it was applied. The rules drop only new ones.
    pub(super) fn reset_denied_connections(&self) {
        if self.policy.inbound.iter().all(|it| it.deny_list.is_empty()) {
            return;
        }
        let is_denied = |source: IpAddr, port| {
            let is_local = source.is_loopback() || self.devices.addresses.contains(&source);
            self.policy.denies(source, Protocol::Tcp, port)
                && !is_local
                && !self.is_behind_internal_device(source)
        };
        match socket_diag::reset_connections(is_denied) {
            Ok(0) => {}
            Ok(connections) => tracing::info!(
                connections,
                "reset the connections of sources on the deny list"
            ),
            Err(error) => tracing::warn!(
                %error,
                "cannot reset the open connections of sources on the deny list: the kernel needs CONFIG_INET_DIAG_DESTROY"
            ),
        }
    }

    /// Whether an address is that of a container on this host, to which the deny list does not apply.
    fn is_behind_internal_device(&self, address: IpAddr) -> bool {
        let mut devices = self
            .around
            .routes
            .ways_to(address)
            .filter_map(|index| self.devices.links.get(&index));
        devices.any(|device| {
            self.policy
                .inbound
                .iter()
                .any(|it| it.link(&device.name) == Link::Internal)
        })
    }

    /// After a change, subjects existing flows to the new rules and lets them use the cache again.
    pub fn sweep_flows(&mut self) {
        let Some(inbound) = &self.policy.inbound else {
            self.sweep_problem = None;
            return;
        };
        let is_pinned = pinned(&self.policy, inbound);
        let untracked = Untracked::of(&self.policy, &self.around);
        let incoming = LazyCell::new(sockets::incoming);
        let fault = |flow: Flow| {
            if flow.is_redirected {
                return is_pinned(flow.protocol, flow.server).then_some(Fault::Redirected);
            }
            if untracked.covers(flow.protocol, [flow.client, flow.server]) {
                return Some(Fault::Untracked);
            }
            // An entry was flushed or expired, and the server sent the next packet. The client's packets then pass as replies.
            (flow.is_midstream && incoming.contains(&(flow.server, flow.client)))
                .then_some(Fault::Reversed)
        };
        let problem = self.nft.sweep_flows(fault).err().map(|error| {
            format!("cannot update conntrack entries, so open connections may bypass the policy: {error}")
        });
        if let (None, Some(problem)) = (&self.sweep_problem, &problem) {
            tracing::error!("{problem}");
        }
        self.sweep_problem = problem;
    }
}

/// Makes a change to nftables that may start connection tracking, without losing open connections.
pub(super) fn keeping_connections<T>(
    starts_tracking: bool,
    untracked: &Untracked,
    change: impl FnOnce() -> T,
) -> T {
    let track = || {
        if !starts_tracking {
            return;
        }
        let mut connections = sockets::connections();
        connections.retain(|&ends| !untracked.covers(Protocol::Tcp, ends.into()));
        if let Err(error) = conntrack::track(&connections) {
            tracing::warn!(%error, "cannot track existing connections: outgoing ones may stall");
        }
    };
    track();
    let result = change();
    // For connections that were opened meanwhile.
    track();
    result
}
