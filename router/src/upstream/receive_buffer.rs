//! How far a distant endpoint may send ahead.
//!
//! A download gets one receive buffer per round trip. The fixed buffer is enough for endpoints nearby. For others the kernel
//! sizes it, which grows it only while the client keeps up. The growth is claimed from the tenant's download credit.

use std::rc::Rc;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;

use crate::limits::{Account, Claim, Shared, buffers};
use crate::system::tcp_info::TcpInfo;

/// Up to this round trip, the fixed buffer carries 2 Gbit/s.
const NEARBY: Duration = Duration::from_micros(500);
/// A connection that has received less is still in slow start.
const FIRST_CHECK_BYTES: usize = 32 << 10;
/// One download must leave credit for the others.
const MOST_BYTES: usize = 16 << 20;

/// The kernel's receive buffer of an HTTP/1 or passthrough connection.
pub(crate) struct ReceiveBuffer {
    bytes_until_check: usize,
    credit: Option<Claim>,
}

impl Default for ReceiveBuffer {
    fn default() -> Self {
        Self {
            bytes_until_check: FIRST_CHECK_BYTES,
            credit: None,
        }
    }
}

impl ReceiveBuffer {
    /// To be called after each read.
    #[inline]
    pub(crate) fn received(&mut self, bytes: usize, tcp: &TcpStream, account: &Rc<Account>) {
        self.bytes_until_check = match self.bytes_until_check.checked_sub(bytes) {
            Some(left) => left,
            None => self.check(tcp, account).unwrap_or(usize::MAX),
        };
    }

    /// Returns the bytes until the next check, if there is to be one.
    #[cold]
    fn check(&mut self, tcp: &TcpStream, account: &Rc<Account>) -> Option<usize> {
        if self.credit.take().is_none() && round_trip(tcp) <= NEARBY {
            return None;
        }
        let size = SockRef::from(tcp).recv_buffer_size().ok()?;
        let may_grow = size < MOST_BYTES && account.has_download_credit(size);
        let growth = size.saturating_sub(2 * buffers::RECEIVE_BYTES);
        self.credit = Some(account.claim(Shared::DownloadCredit, growth));
        buffers::let_kernel_grow(tcp, may_grow).ok()?;
        Some(size / 4)
    }
}

/// The shortest round trip so far.
pub(super) fn round_trip(tcp: &TcpStream) -> Duration {
    let measured = TcpInfo::of(tcp).map(|it| it.min_rtt);
    Duration::from_micros(measured.filter(|it| *it != u32::MAX).unwrap_or(0).into())
}
