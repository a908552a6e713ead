//! Requests for a volume's data at one instant, and their responses. Pure.

use std::time::SystemTime;

use daemon::timestamp::unix_millis;
use serde::{Deserialize, Serialize};

use super::volume::{Location, is_name};

const DIFF_SUFFIX: &str = "-diff";

/// Captures some volumes of a worker at one instant. The response is a [`Captured`] for each, and then each one's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Capture {
    /// The volumes.
    pub volumes: Vec<Request>,
    /// Who the new snapshots are for: a repository or a move. Without one, they are not remembered, and need no space.
    pub owner: Option<String>,
    /// Whether their pods are stopped, so that the volumes stay frozen while they are sent, and need no local copy.
    pub is_stopped: bool,
    /// Whether a draft will do.
    pub goal: Goal,
}

/// What a [`Capture`] must give. A draft is read while the pods write, so it is of no instant, and only serves as a parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Goal {
    /// The volumes at one instant.
    Exact,
    /// The same, or a draft if the changes are too many to copy on the worker.
    ExactIfSmall,
    /// A draft.
    Draft {
        /// It is partial if it would have more bytes than these beyond the end of its parent.
        bytes: u64,
    },
}

/// One volume of a [`Capture`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The volume.
    pub location: Location,
    /// Send only the changes since this snapshot, if it still exists.
    pub parent: Option<String>,
    /// Snapshots that later requests may name. The owner's others are forgotten.
    pub keep: Vec<String>,
    /// The volume's size. The caller allows time to compare that much.
    pub capacity: u64,
}

/// What a volume's data is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Captured {
    /// The approximate bytes in use.
    pub bytes: u64,
    /// Set for an image. A static volume's data is a tar archive, or empty in a draft.
    pub snapshot: Option<Snapshot>,
    /// The most bytes of the image that the stream has.
    pub stream_bytes: u64,
    /// Whether its file system fails its check, and so cannot be mounted.
    pub is_damaged: bool,
    /// See [`Goal`].
    pub is_draft: bool,
    /// Whether a draft has only the start of the image.
    pub is_partial: bool,
    /// The blocks in which a comparison has found changes that tracking had missed. The stream has them, or an earlier draft did.
    pub unmarked_changes: u64,
    /// Why the worker cannot track writes. They then wait while the whole image is compared.
    pub tracking_error: Option<String>,
}

/// How a snapshot's stream is encoded.
///
/// The snapshot's name says which, because after a rollback, 0.3.0 rewrites records without the fields that it does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamFormat {
    /// See [`blocks::btrfs`].
    Btrfs,
    /// See [`blocks::diff`].
    Diff,
}

/// A snapshot of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// `OWNER.MILLISECONDS.RANDOM`, and `-diff` for that format.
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
    /// The snapshot that the staged copy must have. Without one, the copy starts empty.
    pub parent: Option<String>,
}

/// How far the transfer to a staged copy has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The staged copy.
    pub copy: u64,
    /// Its size.
    pub size: u64,
    /// The last snapshot that arrived completely.
    pub received: Option<String>,
    /// A later snapshot, of which the copy may have a part.
    pub interrupted: Option<String>,
}

impl StreamFormat {
    /// That of the snapshot with this name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        match name.ends_with(DIFF_SUFFIX) {
            true => Self::Diff,
            false => Self::Btrfs,
        }
    }
}

impl Capture {
    /// The sizes of its volumes together.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        let sizes = self.volumes.iter().map(|it| it.capacity);
        sizes.fold(0, u64::saturating_add)
    }
}

impl Request {
    /// A request for all of a volume's data.
    #[must_use]
    pub fn whole(location: Location, capacity: u64) -> Self {
        Self {
            location,
            capacity,
            parent: None,
            keep: Vec::new(),
        }
    }
}

/// Whether text can be a snapshot's name, and so is safe as a file name and as an argument.
#[must_use]
pub fn is_valid(name: &str) -> bool {
    let [_, millis, _] = Vec::from_iter(name.split('.'))[..] else {
        return false;
    };
    is_name(name) && name.len() <= 64 && millis.parse::<i64>().is_ok()
}

pub(super) fn name(owner: &str, now: SystemTime, random: u32) -> String {
    format!("{owner}.{}.{random:08x}{DIFF_SUFFIX}", unix_millis(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_no_path() {
        assert!(is_valid(&name("move", SystemTime::now(), 7)));
        for name in ["live", "", "../1.a", "a/b.1.c", "-p.1.a", "a.1.b.partial"] {
            assert!(!is_valid(name), "{name}");
        }
    }
}
