//! Bounds on the kernel's socket buffers, whose memory all tenants share, and their measurement.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::socket::{getsockopt, setsockopt};
use nix::{getsockopt_impl, libc, setsockopt_impl, sockopt_impl};
use socket2::SockRef;

use crate::system::tcp_info::TcpInfo;

/// What the kernel accepts beyond what it can send now. Bytes in flight do not count, so this does not limit throughput.
const UNSENT_BYTES: u32 = 128 << 10;

/// The receive buffer for an endpoint; the kernel doubles it for its overhead.
pub(crate) const RECEIVE_BYTES: usize = 128 << 10;

/// Both bounds while memory is short. A window below one segment stalls the sender, and loopback's segments have 64 KiB.
const SHRUNK_UNSENT_BYTES: u32 = 16 << 10;
const SHRUNK_WINDOW_BYTES: usize = 64 << 10;

/// How long the kernel keeps a closed socket whose peer takes nothing.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(30);

type Counters = [u32; 6];

sockopt_impl!(
    /// The first of a socket's memory counters; see sock_diag(7).
    MemoryInfo,
    GetOnly,
    libc::SOL_SOCKET,
    libc::SO_MEMINFO,
    Counters
);

sockopt_impl!(
    /// The largest window that a socket advertises; see tcp(7).
    WindowClamp,
    SetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_WINDOW_CLAMP,
    usize
);

sockopt_impl!(
    /// Which of a socket's buffers the kernel does not resize. Since Linux 5.15.
    BufferLock,
    SetOnly,
    libc::SOL_SOCKET,
    libc::SO_BUF_LOCK,
    usize
);

/// Turns the automatic sizing of the receive buffer on again, or off at its present size. SO_RCVBUF cannot exceed
/// `net.core.rmem_max`, which is 208 KiB on many hosts.
pub(crate) fn let_kernel_grow(socket: &impl AsFd, may_grow: bool) -> nix::Result<()> {
    const SOCK_RCVBUF_LOCK: usize = 2;
    let locks = if may_grow { 0 } else { SOCK_RCVBUF_LOCK };
    setsockopt(socket, BufferLock, &locks)
}

/// Lets the peer send less ahead. Unlike a smaller buffer, this drops nothing that is in flight.
pub(crate) fn shrink_window(socket: &impl AsFd) {
    let _ = setsockopt(socket, WindowClamp, &SHRUNK_WINDOW_BYTES);
}

/// Lets the kernel accept less than [`limit_unsent`] does.
pub(crate) fn shrink_unsent(socket: &impl AsFd) {
    let _ = SockRef::from(socket).set_tcp_notsent_lowat(SHRUNK_UNSENT_BYTES);
}

/// How long ago the peer last accepted data. A closed window stops the sending, and a dead peer the acknowledgements.
pub(crate) fn idle_time(socket: &impl AsFd) -> Option<Duration> {
    let info = TcpInfo::of(socket)?;
    let idle = info.last_data_sent.max(info.last_ack_recv);
    Some(Duration::from_millis(idle.into()))
}

/// Connections inherit this from their listener.
pub(crate) fn limit_unsent(socket: &impl AsFd) -> io::Result<()> {
    SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES)
}

/// Turns off the kernel's automatic sizing, which grows to megabytes. For peers nearby.
pub(crate) fn limit_unread(socket: &impl AsFd) -> io::Result<()> {
    SockRef::from(socket).set_recv_buffer_size(RECEIVE_BYTES)
}

/// The memory of a socket's receive and send queues.
pub(crate) fn queued_bytes(socket: &impl AsFd) -> usize {
    getsockopt(socket, MemoryInfo).map_or(0, |[received, .., unacknowledged]| {
        received as usize + unacknowledged as usize
    })
}

/// The memory of a socket's send queue.
pub(crate) fn unsent_bytes(socket: &impl AsFd) -> usize {
    getsockopt(socket, MemoryInfo).map_or(0, |[.., unacknowledged]| unacknowledged as usize)
}

/// For a socket that is about to be closed.
pub(crate) fn limit_orphan_time(socket: &impl AsFd) -> io::Result<()> {
    SockRef::from(socket).set_tcp_user_timeout(Some(ORPHAN_TIMEOUT))
}
