//! Keeps connection tracking consistent with the policy.

use std::cell::LazyCell;

use super::Guard;
use crate::compile::pinned;
use crate::nft::conntrack::{self, Fault, Flow};
use crate::sockets;

impl Guard {
    /// After a change, subjects existing flows to the new rules and lets them use the cache again.
    pub fn sweep_flows(&mut self) {
        let Some(inbound) = &self.policy.inbound else {
            self.sweep_problem = None;
            return;
        };
        let is_pinned = pinned(&self.policy, inbound);
        let incoming = LazyCell::new(sockets::incoming);
        let fault = |flow: Flow| {
            if flow.is_redirected {
                return is_pinned(flow.protocol, flow.server).then_some(Fault::Redirected);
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
pub(super) fn keeping_connections<T>(starts_tracking: bool, change: impl FnOnce() -> T) -> T {
    let track = || {
        if starts_tracking && let Err(error) = conntrack::track(&sockets::connections()) {
            tracing::warn!(%error, "cannot track existing connections: outgoing ones may stall");
        }
    };
    track();
    let result = change();
    // For connections that were opened meanwhile.
    track();
    result
}
