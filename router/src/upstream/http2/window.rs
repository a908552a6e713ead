//! The flow-control window for responses from an HTTP/2 endpoint.
//!
//! h2 has one size for all streams of a connection. So a connection to a distant endpoint gets wide windows and carries
//! few streams, while its tenant has download credit. Further connections are ordinary ones.

use std::rc::Rc;
use std::time::Duration;

use crate::limits::{Account, Claim, Shared};

/// Bytes of a response that may wait here for a client that does not take them. At 1 ms to the endpoint a stream still
/// carries 256 MB/s.
const USUAL_BYTES: usize = 256 << 10;
const MOST_BYTES: usize = 4 << 20;
/// The wide windows of one connection together.
const CREDIT_BYTES: usize = 16 << 20;
/// A wide window carries 1 Gbit/s.
const BYTES_PER_MICROSECOND: usize = 125;

/// The window of each stream of one connection.
pub(super) struct Window {
    pub(super) bytes: u32,
    /// How many streams may have it.
    pub(super) streams: usize,
    _credit: Option<Claim>,
}

impl Window {
    /// `account` is absent if the connection must carry as many streams as it can.
    pub(super) fn new(round_trip: Duration, account: Option<&Rc<Account>>) -> Self {
        let wanted = (round_trip.as_micros() as usize * BYTES_PER_MICROSECOND).min(MOST_BYTES);
        // Silent watches may hold this credit for long, so some is left for HTTP/1 downloads.
        let lender = account
            .filter(|it| wanted >= 2 * USUAL_BYTES && it.has_download_credit(4 * CREDIT_BYTES));
        let Some(account) = lender else {
            return Self {
                bytes: USUAL_BYTES as u32,
                streams: usize::MAX,
                _credit: None,
            };
        };
        Self {
            bytes: wanted as u32,
            streams: CREDIT_BYTES / wanted,
            _credit: Some(account.claim(Shared::DownloadCredit, CREDIT_BYTES)),
        }
    }
}
