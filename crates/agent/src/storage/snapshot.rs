//! Requests for a volume's data at one instant, and their responses. Pure.

use std::time::{Duration, SystemTime};

use daemon::timestamp::unix_millis;
use serde::{Deserialize, Serialize};

use super::volume::{Location, is_name};

/// Captures some volumes of a worker at one instant. The response is a [`Captured`] for each, and then each one's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Capture {
    /// The volumes.
    pub volumes: Vec<Request>,
    /// Who the new snapshots are for: a repository or a move. Without one, every volume is sent as a tar archive.
    pub owner: Option<String>,
    /// Whether their pods are stopped, so that a volume without snapshots needs no local copy.
    pub is_stopped: bool,
}

/// One volume of a [`Capture`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The volume.
    pub location: Location,
    /// Send only the changes since this snapshot, if it still exists.
    pub parent: Option<String>,
    /// Snapshots that later requests may name. The owner's others are deleted.
    pub keep: Vec<String>,
}

/// What a volume's data is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Captured {
    /// The approximate bytes in use.
    pub bytes: u64,
    /// Set if the data is a stream of `btrfs send`. Otherwise it is a tar archive.
    pub snapshot: Option<Snapshot>,
    /// Whether its file system fails its check, and so cannot be mounted.
    pub is_damaged: bool,
}

/// A snapshot of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// `OWNER.MILLISECONDS.RANDOM`
    pub name: String,
    /// The size of the image.
    pub size: u64,
    /// Whether its stream has only the changes since [`Request::parent`].
    pub is_incremental: bool,
}

/// Adds a snapshot to a staged copy, which is created if necessary. The last one becomes the volume's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Receive {
    /// The staged copy.
    pub location: Location,
    /// The copy that the PersistentVolume names. Other staged copies are left over from earlier attempts.
    pub current: Option<u64>,
    /// The snapshot.
    pub snapshot: Snapshot,
    /// The approximate bytes in use. A copy beside the current one needs room only for these.
    pub bytes: u64,
    /// Keep what arrives, so that an interrupted transfer can resume. The number is the bytes that have arrived before.
    pub resume_at: Option<u64>,
}

/// How far the transfer to a staged copy has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The staged copy.
    pub copy: u64,
    /// The last snapshot that arrived completely.
    pub received: Option<String>,
    /// A snapshot whose stream was interrupted, and the bytes that have arrived.
    pub partial: Option<(String, u64)>,
}

impl Request {
    /// A request for all of a volume's data.
    #[must_use]
    pub fn whole(location: Location) -> Self {
        Self {
            location,
            parent: None,
            keep: Vec::new(),
        }
    }
}

/// Whether text can be a snapshot's name, and so is safe as a file name and as an argument.
#[must_use]
pub fn is_valid(name: &str) -> bool {
    parts(name).is_some()
}

pub(super) fn name(owner: &str, now: SystemTime, random: u32) -> String {
    format!("{owner}.{}.{random:08x}", unix_millis(now))
}

pub(super) fn owner(name: &str) -> Option<&str> {
    Some(parts(name)?.0)
}

/// The distance from its time, also if the clock was set back.
pub(super) fn age(name: &str, now: SystemTime) -> Option<Duration> {
    let millis = unix_millis(now).abs_diff(parts(name)?.1);
    Some(Duration::from_millis(millis))
}

fn parts(name: &str) -> Option<(&str, i64)> {
    let [owner, millis, _] = Vec::from_iter(name.split('.'))[..] else {
        return None;
    };
    (is_name(name) && name.len() <= 64).then_some((owner, millis.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_its_owner_and_its_age_and_is_no_path() {
        let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
        let name = name("move", now, 7);
        assert_eq!(owner(&name), Some("move"));
        assert_eq!(age(&name, now + hour), Some(hour));
        assert_eq!(age(&name, now - hour), Some(hour));
        for name in ["live", "", "../1.a", "a/b.1.c", "-p.1.a", "a.1.b.partial"] {
            assert!(!is_valid(name), "{name}");
        }
    }
}
