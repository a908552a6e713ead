//! Which routers serve.
//!
//! Each router asks the others' name servers whether they are ready, and decides alone, so no election or store is involved. A
//! router that says it is not ready leaves the records at once, and one that is silent after [`MAX_MISSES`] checks in a row. It
//! returns with its next successful check. A router that has never responded is not listed.
//!
//! A router that hears neither the store nor any other router is either the last one or cut off from the clusters. Only its own
//! requests tell which, so it lists all routers unless those succeed. Without a shared store, it lists all once they fail.
//!
//! A router whose file is outdated may not know that it is disabled. It leaves its own records while an enabled router tells it so.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use config::router::ZoneRouter;
use hickory_resolver::proto::op::{Message, Query};
use hickory_resolver::proto::rr::{Name, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::zone::{DISABLED, READY};

pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for a healthy router in the same region to respond.
pub(super) const FIRST_ROUND: Duration = Duration::from_millis(100);
const CHECK_TIMEOUT: Duration = Duration::from_millis(900);
const MAX_MISSES: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckResult {
    Ready,
    NotReady,
    NoResponse,
}

impl CheckResult {
    pub(super) fn of(is_ready: bool) -> Self {
        if is_ready {
            Self::Ready
        } else {
            Self::NotReady
        }
    }
}

/// The store that the routers share, as a witness of the private network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SharedStore {
    Absent,
    Reachable,
    Unreachable,
}

/// What this router knows of one router.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RouterHealth {
    /// The checks in a row without a response after which it leaves the records. Zero if it has left them.
    misses_left: u8,
}

impl RouterHealth {
    pub(super) fn after(self, result: CheckResult) -> Self {
        let misses_left = match result {
            CheckResult::Ready => MAX_MISSES,
            CheckResult::NotReady => 0,
            CheckResult::NoResponse => self.misses_left.saturating_sub(1),
        };
        Self { misses_left }
    }

    pub(super) fn serves(self) -> bool {
        self.misses_left > 0
    }
}

/// What a router's requests have lately said about its endpoints, while it was alone. Each round counts less than the next.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentForwarding {
    forwarded: f64,
    failed: f64,
}

impl RecentForwarding {
    /// Adds a round's requests: those that were sent to an endpoint, and those for which no endpoint responded.
    pub(super) fn after(self, forwarded: u64, failed: u64) -> Self {
        // Without requests, the last verdict stands.
        let kept = if forwarded + failed > 0 { 0.75 } else { 1.0 };
        Self {
            forwarded: self.forwarded * kept + forwarded as f64,
            failed: self.failed * kept + failed as f64,
        }
    }

    /// What remains of it. While the store responds, the requests say nothing about a later loss of the network.
    pub(super) fn unless_witnessed(self, store: SharedStore) -> Self {
        match store {
            SharedStore::Reachable => Self::default(),
            SharedStore::Absent | SharedStore::Unreachable => self,
        }
    }

    /// A request on a dead connection counts as both.
    fn succeeds(self) -> bool {
        self.forwarded > 2.0 * self.failed
    }

    /// Whether a router that hears no other must assume that it is the one that is cut off.
    pub(super) fn suggests_isolation(self, store: SharedStore) -> bool {
        match store {
            SharedStore::Reachable => false,
            SharedStore::Unreachable => !self.succeeds(),
            SharedStore::Absent => !self.succeeds() && self.failed > 0.0,
        }
    }
}

/// The addresses of the enabled routers that serve. If none does, those of all enabled routers: the checks may be wrong, and
/// resolvers would cache an empty answer.
pub(super) fn serving_addresses(routers: &[ZoneRouter], health: &[RouterHealth]) -> Vec<IpAddr> {
    let serves = |index: usize| health.get(index).is_some_and(|it| it.serves());
    let enabled = || {
        routers
            .iter()
            .enumerate()
            .filter(|(_, router)| router.enabled)
    };
    let has_serving = enabled().any(|(index, _)| serves(index));
    let listed = enabled().filter(|(index, _)| !has_serving || serves(*index));
    let mut addresses =
        Vec::from_iter(listed.flat_map(|(_, router)| router.addresses.iter().copied()));
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// What another router has said.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerReport {
    pub(super) result: CheckResult,
    /// Whether its file disables the router that has asked.
    pub(super) disables_asker: bool,
}

/// Asks one router for the TXT record `name`.
pub(super) async fn check(router: SocketAddr, name: Name) -> PeerReport {
    let texts = timeout(CHECK_TIMEOUT, ask(router, name)).await;
    let texts = texts.ok().and_then(Result::ok);
    let says = |text| texts.iter().flatten().any(|it| it == text);
    PeerReport {
        result: match texts {
            Some(_) => CheckResult::of(says(READY)),
            None => CheckResult::NoResponse,
        },
        disables_asker: says(DISABLED),
    }
}

async fn ask(router: SocketAddr, name: Name) -> io::Result<Vec<String>> {
    let any: IpAddr = match router {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // A new port and a random ID for each check make a response hard to forge.
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(router).await?;
    let mut query = Message::query();
    query.add_query(Query::query(name, RecordType::TXT));
    socket
        .send(&query.to_vec().map_err(io::Error::other)?)
        .await?;
    let mut buffer = [0; 512];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Ok(response) = Message::from_vec(&buffer[..length])
            && response.metadata.id == query.metadata.id
        {
            return Ok(response
                .answers
                .iter()
                .map(|it| it.data.to_string())
                .collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::zone::tests::config;
    use super::CheckResult::{NoResponse, NotReady, Ready};
    use super::*;

    fn health(results: &[CheckResult]) -> RouterHealth {
        results
            .iter()
            .fold(RouterHealth::default(), |health, result| {
                health.after(*result)
            })
    }

    #[test]
    fn a_lost_packet_removes_no_router_and_a_drain_removes_it_at_once() {
        assert!(!health(&[]).serves());
        assert!(health(&[Ready, NoResponse, NoResponse, Ready, NoResponse, NoResponse]).serves());
        assert!(!health(&[Ready, NoResponse, NoResponse, NoResponse]).serves());
        assert!(!health(&[Ready, NotReady]).serves());
        assert!(health(&[NotReady, NoResponse, Ready]).serves());
    }

    #[test]
    fn a_router_that_is_alone_trusts_itself_only_while_its_requests_succeed() {
        let succeeds = |rounds: &[(u64, u64)]| {
            let add = |it: RecentForwarding, round: &(u64, u64)| it.after(round.0, round.1);
            rounds
                .iter()
                .fold(RecentForwarding::default(), add)
                .succeeds()
        };
        assert!(!succeeds(&[(0, 0)]));
        assert!(!succeeds(&[(5, 0), (0, 5)]));
        assert!(succeeds(&[(9, 1), (0, 0), (0, 0)]));
        assert!(!succeeds(&[&[(100, 0); 99][..], &[(0, 100); 2]].concat()));
    }

    #[test]
    fn without_a_store_only_failed_requests_suggest_isolation() {
        use SharedStore::{Absent, Reachable, Unreachable};
        let verdicts = |forwarded, failed| {
            let forwarding = RecentForwarding::default().after(forwarded, failed);
            [Absent, Reachable, Unreachable].map(|it| forwarding.suggests_isolation(it))
        };
        assert_eq!(verdicts(0, 0), [false, false, true]);
        assert_eq!(verdicts(1, 1), [true, false, true]);
        assert_eq!(verdicts(9, 1), [false; 3]);
        let before_the_loss = RecentForwarding::default().after(9, 0);
        let kept = before_the_loss.unless_witnessed(Reachable);
        assert!(kept.suggests_isolation(Unreachable));
    }

    #[test]
    fn the_records_are_never_empty_and_never_name_a_disabled_router() {
        let mut routers = config().routers;
        let (up, down) = (health(&[Ready]), health(&[]));
        assert_eq!(
            serving_addresses(&routers, &[down, up]),
            routers[1].addresses
        );
        assert_eq!(serving_addresses(&routers, &[down, down]).len(), 3);
        routers[1].enabled = false;
        assert_eq!(
            serving_addresses(&routers, &[down, up]),
            routers[0].addresses
        );
    }
}
