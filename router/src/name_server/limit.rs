//! Limits the full UDP responses to each network, because the source of a UDP query may be forged.
//!
//! A query above the limit gets a truncated response that is no larger than the query. A real resolver then repeats it over TCP,
//! so the limit cannot be used to deny service to a network. The table has a fixed size, and networks that collide share a limit.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Instant;

const RESPONSES_PER_SECOND: u16 = 100;
const SLOTS: usize = 1 << 14;

pub(super) struct ResponseLimit {
    hasher: RandomState,
    started: Instant,
    /// The second since `started` in which the counts began.
    second: u64,
    counts: Vec<u16>,
}

impl ResponseLimit {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            hasher: RandomState::new(),
            started: now,
            second: 0,
            counts: vec![0; SLOTS],
        }
    }

    /// Counts a query from a /24 or a /56, and returns whether it may get a full response.
    pub(super) fn admits(&mut self, source: IpAddr, now: Instant) -> bool {
        let second = now.duration_since(self.started).as_secs();
        if second != self.second {
            self.second = second;
            self.counts.fill(0);
        }
        let hash = match source {
            IpAddr::V4(address) => self.hasher.hash_one(&address.octets()[..3]),
            IpAddr::V6(address) => self.hasher.hash_one(&address.octets()[..7]),
        };
        let count = &mut self.counts[usize::from(hash as u16) % SLOTS];
        *count = count.saturating_add(1);
        *count <= RESPONSES_PER_SECOND
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_network_shares_one_limit_that_others_do_not_notice() {
        let now = Instant::now();
        let mut limit = ResponseLimit::new(now);
        let flood = (0..=255).filter(|host| limit.admits([192, 0, 2, *host].into(), now));
        assert_eq!(flood.count(), usize::from(RESPONSES_PER_SECOND));
        // A few may share the flooded slot.
        let others = (0..=255).filter(|network| limit.admits([10, 0, *network, 1].into(), now));
        assert!(others.count() > 250);
        assert!(limit.admits([192, 0, 2, 1].into(), now + Duration::from_secs(1)));
    }
}
