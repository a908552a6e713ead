//! Finds programs and images among downloaded releases.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use agent::sha256;

use super::manifest::Item;
use super::{image, licence, place};

/// Longest file that is read in search of a licence.
const LONGEST_LICENCE: u64 = 256 * 1024;
/// Deepest folder of a release that is looked into.
const DEEPEST: usize = 16;
/// Why most files of a release, such as its documentation, are left out.
pub(super) const ORDINARY: &str = "is neither a binary nor an image";

/// Something that is not in the bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeftOut {
    /// Where it lies in the folder: `etcd/3.5.30/README.md`.
    pub path: String,
    /// Why.
    pub reason: String,
}

/// Where an item comes from.
pub(super) struct Source {
    pub(super) item: Item,
    pub(super) path: PathBuf,
}

/// What the releases hold.
#[derive(Default)]
pub(super) struct Found {
    pub(super) sources: Vec<Source>,
    pub(super) left_out: Vec<LeftOut>,
    /// What has to be mended before there can be a bundle.
    pub(super) faults: Vec<String>,
}

/// Which release a file belongs to.
struct Release<'a> {
    component: &'a str,
    version: &'a str,
    licence: &'a str,
}

impl Found {
    /// Looks through `COMPONENT/VERSION/items`.
    pub(super) fn components(&mut self, folder: &Path) -> Result<(), CreateError> {
        for (component, path) in self.folders(folder, "")? {
            let of_all = licence_in(&path)?;
            for (version, path) in self.folders(&path, &format!("{component}/"))? {
                let place = format!("{component}/{version}");
                let before = self.sources.len();
                let licence = licence_in(&path)?.or_else(|| of_all.clone());
                let release = Release {
                    component: &component,
                    // Releases are tagged `v3.5.30`, and people name folders after them.
                    version: version.strip_prefix('v').unwrap_or(&version),
                    // SPDX's own word for it; told below.
                    licence: licence.as_deref().unwrap_or("NOASSERTION"),
                };
                self.items(&path, &format!("{place}/"), "", &release)?;
                if licence.is_none() && self.sources.len() > before {
                    self.faults.push(format!(
                        "{place} has no LICENSE file with a recognized licence; write its SPDX \
                         identifier to one: echo Apache-2.0 > {}",
                        path.join("LICENSE").display()
                    ));
                }
            }
        }
        Ok(())
    }

    /// The folders in a folder. Files beside them belong to no version.
    fn folders(
        &mut self,
        folder: &Path,
        place: &str,
    ) -> Result<Vec<(String, PathBuf)>, CreateError> {
        let mut folders = Vec::new();
        for (name, path) in entries(folder)? {
            if fs::symlink_metadata(&path).is_ok_and(|it| it.is_dir()) {
                folders.push((name, path));
            } else if !is_licence(&name) {
                self.leave_out(
                    format!("{place}{name}"),
                    "is not a COMPONENT/VERSION directory",
                );
            }
        }
        Ok(folders)
    }

    /// Everything in a release's folder that is a program, an image or a manifest.
    fn items(
        &mut self,
        folder: &Path,
        place: &str,
        prefix: &str,
        release: &Release<'_>,
    ) -> Result<(), CreateError> {
        if prefix.matches('/').count() > DEEPEST {
            self.leave_out(format!("{place}{prefix}"), "is nested too deeply");
            return Ok(());
        }
        for (file, path) in entries(folder)? {
            let name = format!("{prefix}{file}");
            let kind = fs::symlink_metadata(&path)
                .map_err(|error| io_error(&path, error))?
                .file_type();
            if kind.is_dir() {
                self.items(&path, place, &format!("{name}/"), release)?;
                continue;
            }
            if !kind.is_file() {
                self.leave_out(format!("{place}{name}"), format!("is {}", place::odd(kind)));
                continue;
            }
            match Content::of(&path).map_err(|error| io_error(&path, error))? {
                Content::Other(_) if is_licence(&file) => {}
                Content::Other(_) if prefix == "manifests/" && file.ends_with(".yaml") => {
                    self.add(name, path, release, None, None)?;
                }
                Content::Other(reason) => self.leave_out(format!("{place}{name}"), reason),
                Content::Refused(reason) => self.faults.push(format!("{place}{name} {reason}")),
                Content::Program(architecture) => {
                    self.add(name, path, release, None, architecture)?
                }
                Content::Image(reference) => {
                    self.add(name, path, release, Some(reference), None)?
                }
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        name: String,
        path: PathBuf,
        release: &Release<'_>,
        image: Option<String>,
        architecture: Option<String>,
    ) -> Result<(), CreateError> {
        let digest =
            File::open(&path).and_then(|file| Ok((file.metadata()?.len(), sha256::of_all(file)?)));
        let (bytes, sha256) = digest.map_err(|error| io_error(&path, error))?;
        let item = Item {
            name,
            component: release.component.to_owned(),
            version: release.version.to_owned(),
            licence: release.licence.to_owned(),
            image,
            architecture,
            bytes,
            sha256,
        };
        self.sources.push(Source { item, path });
        Ok(())
    }

    fn leave_out(&mut self, path: String, reason: impl Into<String>) {
        let reason = reason.into();
        self.left_out.push(LeftOut { path, reason });
    }
}

/// What a file is, by its bytes: downloads have lost their permissions, and archives keep odd ones.
enum Content {
    Program(Option<String>),
    Image(String),
    /// An image that cannot be used as it is.
    Refused(String),
    Other(String),
}

impl Content {
    fn of(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut start = [0; 512];
        let read = file.read_at(&mut start, 0)?;
        let start = &start[..read];
        if start.starts_with(b"\x7fELF") {
            return Ok(Self::Program(architecture(start)));
        }
        if start.starts_with(b"#!") {
            return Ok(Self::Program(None));
        }
        if let Some(with) = place::compression(start) {
            return Ok(Self::Other(format!("is compressed with {with}: unpack it")));
        }
        if start.get(257..262) != Some(b"ustar") {
            return Ok(Self::Other(ORDINARY.to_owned()));
        }
        Ok(match image::reference(file) {
            Ok(Some(reference)) => Self::Image(reference),
            Ok(None) => Self::Other("is a tar archive, but not an image: unpack it".to_owned()),
            Err(reason) => Self::Refused(reason),
        })
    }
}

/// The machine of an ELF file (`e_machine`), as `uname -m` says it. Both are little-endian.
fn architecture(start: &[u8]) -> Option<String> {
    let machine = match start.get(18..20)? {
        [62, 0] => "x86_64",
        [183, 0] => "aarch64",
        _ => "another",
    };
    Some(machine.to_owned())
}

/// The licence that a folder's `LICENSE` means.
fn licence_in(folder: &Path) -> Result<Option<String>, CreateError> {
    for (name, path) in entries(folder)? {
        if is_licence(&name) && fs::symlink_metadata(&path).is_ok_and(|it| it.is_file()) {
            let mut text = Vec::new();
            File::open(&path)
                .and_then(|file| file.take(LONGEST_LICENCE).read_to_end(&mut text))
                .map_err(|error| io_error(&path, error))?;
            if let Some(found) = licence::spdx(&config::document::decode_lossy(&text)) {
                return Ok(Some(found));
            }
        }
    }
    Ok(None)
}

fn is_licence(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let stem = name.split_once('.').map_or(name.as_str(), |(stem, _)| stem);
    matches!(stem, "license" | "licence")
}

/// What is in a folder, by name, without hidden files.
fn entries(folder: &Path) -> Result<Vec<(String, PathBuf)>, CreateError> {
    let names = fs::read_dir(folder).and_then(|entries| {
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.collect::<io::Result<Vec<String>>>()
    });
    let mut names = names.map_err(|error| io_error(folder, error))?;
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    Ok(names
        .into_iter()
        .map(|name| (name.clone(), folder.join(name)))
        .collect())
}

/// Why no bundle was made. Then nothing was written, either.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CreateError {
    /// The folder does not make a bundle; everything that is wrong with it.
    #[error("{}", .0.join("\n"))]
    Refused(Vec<String>),
    /// The disk does not do it.
    #[error("{}: {error}", path.display())]
    Io {
        /// Where.
        path: PathBuf,
        /// What it says.
        error: io::Error,
    },
}

pub(super) fn io_error(path: &Path, error: io::Error) -> CreateError {
    CreateError::Io {
        path: path.to_owned(),
        error,
    }
}
