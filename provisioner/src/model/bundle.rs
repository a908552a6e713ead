//! Everything that is installed: a folder or a plain tar with a manifest, `bundle.json`.
//!
//! Hosts download nothing. What they get are the items of a bundle, each known by its SHA-256. [`crate::fetch`] makes one out of
//! official releases, and [`create`] out of those that somebody has downloaded.

mod archive;
mod checked;
mod create;
pub(crate) mod image;
pub(crate) mod layers;
mod licence;
mod linkage;
mod manifest;
mod missing;
mod place;
mod releases;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use agent::release::{BINARIES, GatehouseRelease, PREVIOUS_VERSION};
use agent::sha256;
use anyhow::Context as _;
use archive::Held;
pub(crate) use checked::Checked;
pub(crate) use create::{Created, check_output, create, header, recreate, template_fault};
pub(crate) use linkage::Linkage;
pub(crate) use manifest::{Item, MANIFEST, check_word};
pub(crate) use place::ItemReader;
use place::Place;
pub(crate) use releases::LeftOut;
use serde::Serialize;

/// How many items are hashed at a time.
const MAX_THREADS: usize = 32;

/// A bundle whose manifest was read and understood. Its items may still be damaged: [`Bundle::verify`].
#[derive(Debug)]
pub struct Bundle {
    items: Vec<Item>,
    place: Place,
}

/// Why something is no bundle.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct OpenError {
    path: PathBuf,
    reason: String,
}

/// What is wrong with a bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Problem {
    /// An item is not what the manifest says.
    Damaged {
        /// Its name.
        item: String,
        /// In which way: `is missing`.
        reason: String,
    },
    /// Something is there that the manifest does not know.
    Unlisted(String),
    /// The tar ends too early or cannot be read to its end.
    Broken(String),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged { item, reason } => write!(f, "{item} {reason}"),
            Self::Unlisted(name) => write!(f, "{name} is not in the manifest"),
            Self::Broken(reason) => write!(f, "the tar archive is truncated or corrupt: {reason}"),
        }
    }
}

impl Bundle {
    /// Opens a folder or a plain tar. Reads its manifest and where everything lies, and none of the items.
    ///
    /// # Errors
    /// It cannot be read, is compressed, or its manifest is missing or wrong.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let refuse = |reason: String| OpenError {
            path: path.to_owned(),
            reason,
        };
        let place = Place::open(path).map_err(refuse)?;
        if place.held(MANIFEST).is_none() && place.broken().is_none() {
            let reason =
                format!("contains no {MANIFEST}: create a bundle with `provisioner bundle create`");
            return Err(refuse(reason));
        }
        let text = place.read_small(MANIFEST).map_err(refuse)?;
        let items = manifest::read(&text).map_err(refuse)?;
        Ok(Self { items, place })
    }

    /// Every item, by name.
    #[must_use]
    pub fn items(&self) -> &[Item] {
        &self.items
    }

    /// The text of its manifest, which identifies its content.
    pub(crate) fn manifest(&self) -> String {
        manifest::write(&self.items).expect("items are plain values")
    }

    /// The item of this name: `etcd`, `cni/bridge`.
    #[must_use]
    pub fn item(&self, name: &str) -> Option<&Item> {
        let found = self
            .items
            .binary_search_by(|item| item.name.as_str().cmp(name));
        found.ok().and_then(|index| self.items.get(index))
    }

    /// Which version of each component it holds. There is one of each.
    #[must_use]
    pub fn versions(&self) -> BTreeMap<String, String> {
        self.items
            .iter()
            .map(|item| (item.component.clone(), item.version.clone()))
            .collect()
    }

    /// The release of its oldest Gatehouse binary. One that is missing or unreadable is reported elsewhere.
    pub(crate) fn release(&self) -> GatehouseRelease {
        let binaries = BINARIES
            .iter()
            .filter_map(|it| self.reader(self.item(it)?).ok());
        let oldest = binaries.map(GatehouseRelease::of).min();
        oldest.unwrap_or(GatehouseRelease::Current)
    }

    /// Items that are images, and the reference under which containers use each.
    #[must_use]
    pub fn images(&self) -> BTreeMap<String, String> {
        self.items
            .iter()
            .filter_map(|item| Some((item.name.clone(), item.image.clone()?)))
            .collect()
    }

    /// The bytes of an item, exactly as many as the manifest says. Several may be read at a time.
    ///
    /// # Errors
    /// It is missing, no file, or has another size. While reading: the disk fails or the file was cut short.
    pub fn reader(&self, item: &Item) -> io::Result<ItemReader> {
        match self.place.held(&item.name) {
            None => Err(io::Error::new(io::ErrorKind::NotFound, "is missing")),
            Some(Held::Odd(what)) => Err(io::Error::other(format!("is {what}"))),
            Some(Held::File { bytes, .. }) if *bytes != item.bytes => Err(io::Error::other(
                format!("has {bytes} bytes, not {}", item.bytes),
            )),
            Some(Held::File { .. }) => self.place.reader(&item.name),
        }
    }

    /// A text file in the root directory of an image.
    ///
    /// # Errors
    /// If the bundle lacks the image, the image cannot be read, or it has no such file.
    pub fn text_in_image(&self, image: &str, name: &str) -> anyhow::Result<String> {
        let item = self.item(image).context("it is not in the bundle")?;
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut self.reader(item)?, &mut copy)?;
        copy.rewind()?;
        layers::text(copy, name)
    }

    /// Holds every item against its SHA-256, and looks for what no manifest names. Reads everything once.
    #[must_use]
    pub fn verify(&self) -> Vec<Problem> {
        self.problems(|_| true, |item| self.reader(item).and_then(sha256::of_all))
    }

    /// The same, without reading other items than those, and sooner with those that were checked before.
    #[must_use]
    pub fn verify_those(
        &self,
        are_wanted: impl Fn(&Item) -> bool,
        checked: &Checked,
    ) -> Vec<Problem> {
        self.problems(are_wanted, |item| {
            checked.sha256(&item.sha256, || self.reader(item))
        })
    }

    fn problems(
        &self,
        are_wanted: impl Fn(&Item) -> bool,
        sha256: impl Fn(&Item) -> io::Result<String> + Sync,
    ) -> Vec<Problem> {
        let mut problems = Vec::new();
        let wanted = Vec::from_iter(self.items.iter().filter(|it| are_wanted(it)));
        let sums = daemon::parallel::map(&wanted, MAX_THREADS, |it| sha256(it));
        for (item, sum) in wanted.iter().zip(sums) {
            let reason = match sum {
                Ok(found) if found == item.sha256 => continue,
                Ok(found) => format!("has the SHA-256 {found}, not {}", item.sha256),
                Err(error) => error.to_string(),
            };
            problems.push(Problem::Damaged {
                item: item.name.clone(),
                reason,
            });
        }
        let unlisted = self
            .place
            .names()
            .filter(|name| *name != MANIFEST && self.item(name).is_none());
        problems.extend(unlisted.map(|name| Problem::Unlisted(name.to_owned())));
        problems.extend(self.place.broken().map(|it| Problem::Broken(it.to_owned())));
        problems
    }
}

/// Fails for the binaries of a release before the previous one.
pub(crate) fn ensure_installable(release: GatehouseRelease) -> anyhow::Result<()> {
    anyhow::ensure!(
        release != GatehouseRelease::Unsupported,
        "the bundle's Gatehouse binaries are older than {PREVIOUS_VERSION}, and cannot be installed: use a bundle from this \
         release's `provisioner bundle create`. If the hosts still run the old bundle, upgrade them with Gatehouse \
         {PREVIOUS_VERSION} first"
    );
    Ok(())
}
