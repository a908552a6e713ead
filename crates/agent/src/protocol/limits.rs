//! How long a host may take for a request, and how much it may say. The operator's side enforces both.

use std::time::Duration;

use super::Request;

/// The longest line that an agent may send.
pub const MAX_ANSWER_BYTES: usize = 32 << 20;
/// Bytes of a file in one [`Request::Piece`]. Only the last piece is shorter.
pub const PIECE_BYTES: u64 = 1 << 20;
/// The largest file that is downloaded: twice the largest database that etcd recommends.
const MAX_FILE_BYTES: u64 = 16 << 30;
/// The slowest connection over which uploads succeed.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;
/// What any request may take besides its own work.
const BASE_SECONDS: u64 = 60;
/// What one command of a [`Request::Edge`] may take.
pub(crate) const EDGE_TASK_SECONDS: u64 = 300;

impl Request {
    /// How long it may take from its first byte to the last byte of its answer.
    pub fn timeout(&self) -> Duration {
        let work = match self {
            Self::Run(command) => command.seconds,
            Self::Wait { seconds, .. } | Self::Call(_, seconds) => *seconds,
            Self::Put { bytes, .. } => return upload_timeout(*bytes),
            // They hash a store, wait for the last holder's command, or wait for systemd.
            Self::Lacks(_) | Self::Lock { .. } | Self::Unit { .. } => 300,
            Self::Reset => 840,
            Self::Edge(_) => 2 * EDGE_TASK_SECONDS,
            _ => 0,
        };
        Duration::from_secs(work.saturating_add(BASE_SECONDS))
    }
}

/// How long it may take to send so many bytes.
pub fn upload_timeout(bytes: u64) -> Duration {
    Duration::from_secs(BASE_SECONDS + bytes / MIN_BYTES_PER_SECOND)
}

/// Why a file may have no data at this offset. Without these rules a host could keep a download going for ever.
pub fn refuses_data_at(offset: u64) -> Option<String> {
    if offset >= MAX_FILE_BYTES {
        return Some(format!("is larger than {} GiB", MAX_FILE_BYTES >> 30));
    }
    (!offset.is_multiple_of(PIECE_BYTES)).then(|| "continues after its last chunk".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_download_goes_on_and_an_endless_one_does_not() {
        for offset in [0, PIECE_BYTES, 8 << 30] {
            assert_eq!(refuses_data_at(offset), None);
        }
        for offset in [1, PIECE_BYTES + 1, MAX_FILE_BYTES] {
            assert!(refuses_data_at(offset).is_some(), "{offset}");
        }
    }
}
