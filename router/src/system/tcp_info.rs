//! Reads the kernel's statistics of a TCP connection, with the socket option `TCP_INFO`.

use std::os::fd::AsFd;

use nix::sys::socket::getsockopt;
use nix::{getsockopt_impl, libc, sockopt_impl};

/// The start of `struct tcp_info`, as Linux 4.6 has it. libc's type grows with the newest kernel, and nix panics if
/// the running kernel fills less of it.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
#[expect(unreachable_pub, reason = "nix's macro makes the option public")]
pub struct TcpInfo {
    _states: [u8; 2],
    /// The number of consecutive retransmission timeouts.
    pub(crate) retransmits: u8,
    /// The number of consecutive window or keepalive probes that are unanswered.
    pub(crate) probes: u8,
    _timers: [u8; 20],
    /// The number of segments that were sent and are not yet acknowledged.
    pub(crate) unacked: u32,
    _losses: [u32; 4],
    /// The time since data was last sent, in milliseconds.
    pub(crate) last_data_sent: u32,
    _last_ack_sent: u32,
    /// The time since data was last received, in milliseconds.
    pub(crate) last_data_recv: u32,
    /// The time since an acknowledgement was last received, in milliseconds.
    pub(crate) last_ack_recv: u32,
    _metrics: [u32; 11],
    /// The rate at which the congestion control would send, in bytes per second.
    pub(crate) pacing_rate: u64,
    _max_pacing_rate: u64,
    pub(crate) bytes_acked: u64,
    _counters: [u32; 4],
    /// The bytes that wait to be sent for the first time.
    pub(crate) notsent_bytes: u32,
    /// The minimum round-trip time, in microseconds.
    pub(crate) min_rtt: u32,
}

sockopt_impl!(
    /// See tcp(7).
    TcpInfoOption,
    GetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_INFO,
    TcpInfo
);

impl TcpInfo {
    pub(crate) fn of(socket: &impl AsFd) -> Option<Self> {
        getsockopt(socket, TcpInfoOption).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::mem::offset_of;

    use super::*;

    #[test]
    fn the_layout_is_the_kernels() {
        macro_rules! same {
            ($($ours:ident $theirs:ident),*) => {
                $(assert_eq!(offset_of!(TcpInfo, $ours), offset_of!(libc::tcp_info, $theirs));)*
            };
        }
        same!(retransmits tcpi_retransmits, unacked tcpi_unacked, last_data_sent tcpi_last_data_sent);
        same!(probes tcpi_probes, notsent_bytes tcpi_notsent_bytes);
        same!(last_data_recv tcpi_last_data_recv, pacing_rate tcpi_pacing_rate);
        same!(last_ack_recv tcpi_last_ack_recv, bytes_acked tcpi_bytes_acked, min_rtt tcpi_min_rtt);
    }
}
