//! Whether the host at the other end of a connection is still there.
//!
//! A process that dies is told of by its kernel; a host that loses power says nothing. The kernel
//! here goes on retransmitting for a quarter of an hour (`net.ipv4.tcp_retries2`), and on a
//! connection on which nothing is under way it waits for ever. So the kernel is told to probe
//! ([`watch`]), and whoever waits for an answer looks now and then whether the request has been
//! acknowledged ([`Stream::is_unacknowledged`]).
//!
//! `TCP_USER_TIMEOUT` alone would do neither. It also ends connections to a living host that takes
//! no more for that long (window zero; tcp(7)), as uploads and tunnels may well meet, and it makes
//! one lost probe enough to end a silent one.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::stream::Stream;
use crate::system::tcp_info::TcpInfo;

/// Shorter than that, a host that is only busy would be taken for one that is gone.
const LEAST_PATIENCE: Duration = Duration::from_secs(1);

/// When the kernel begins to probe a connection that nothing moves on.
const PROBED_AFTER: Duration = Duration::from_secs(10);
/// Between two probes.
const PROBED_EVERY: Duration = Duration::from_secs(3);
/// Probes that may be lost, one after the other.
const PROBES: u32 = 3;

/// How long the host of an open session may acknowledge nothing. It is what the probes allow a session on which nothing moves.
pub(crate) const SESSION_SILENCE: Duration =
    PROBED_AFTER.saturating_add(PROBED_EVERY.saturating_mul(PROBES));

/// Retransmissions that may be lost, one after the other: a single loss is no silence.
const RETRANSMITS: u8 = 2;

/// How long a host may leave what it was sent unacknowledged: as long as it may take to answer
/// when it is connected to.
pub(crate) fn patience(connect: Duration) -> Duration {
    connect.max(LEAST_PATIENCE)
}

/// Has the kernel notice that the host of a new connection is gone.
pub(super) fn watch(tcp: &TcpStream) -> io::Result<()> {
    let probes = TcpKeepalive::new()
        .with_time(PROBED_AFTER)
        .with_interval(PROBED_EVERY)
        .with_retries(PROBES);
    SockRef::from(tcp).set_tcp_keepalive(&probes)
}

/// Whether an error of a connection says that the host is gone, rather than that it has closed.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut};
    matches!(
        error.kind(),
        TimedOut | HostUnreachable | NetworkUnreachable | NetworkDown
    )
}

impl Stream {
    /// Whether the host has acknowledged nothing for so long, though it was sent something. If its
    /// window is closed, that is the kernel's window probes, which a living host acknowledges.
    pub(crate) fn is_unacknowledged(&self, patience: Duration) -> bool {
        TcpInfo::of(self.tcp()).is_some_and(|info| is_unacknowledged(&info, patience))
    }
}

fn is_unacknowledged(info: &TcpInfo, patience: Duration) -> bool {
    let is_data_lost = info.unacked > 0 && info.retransmits >= RETRANSMITS;
    let are_window_probes_lost = info.notsent_bytes > 0 && info.probes >= RETRANSMITS;
    (is_data_lost || are_window_probes_lost)
        && u128::from(info.last_ack_recv) >= patience.as_millis()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn only_what_is_under_way_and_lost_again_and_again_is_silence() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let tcp = TcpStream::connect(address).await.unwrap();
        watch(&tcp).unwrap();
        assert!(SockRef::from(&tcp).keepalive().unwrap());
        let mut info = TcpInfo::of(&tcp).unwrap();
        assert!(!is_unacknowledged(&info, Duration::ZERO));
        // A window that is closed: probes are acknowledged, and nothing is under way.
        (info.retransmits, info.last_ack_recv) = (9, 60_000);
        assert!(!is_unacknowledged(&info, PATIENCE));
        // The kernel judges keepalive probes itself, and one window probe may be on its way.
        for (notsent_bytes, probes, expected) in [(0, 2, false), (1, 1, false), (1, 2, true)] {
            (info.notsent_bytes, info.probes) = (notsent_bytes, probes);
            assert_eq!(is_unacknowledged(&info, PATIENCE), expected);
        }
        (info.unacked, info.probes) = (1, 0);
        assert!(is_unacknowledged(&info, PATIENCE));
        for (retransmits, last_ack) in [(1, 60_000), (9, 999)] {
            (info.retransmits, info.last_ack_recv) = (retransmits, last_ack);
            assert!(!is_unacknowledged(&info, PATIENCE));
        }
    }

    #[test]
    fn a_host_has_as_long_as_for_a_connection_and_never_less_than_a_second() {
        let second = Duration::from_secs(1);
        assert_eq!(patience(second * 3), second * 3);
        assert_eq!(patience(second / 5), second);
    }
}
