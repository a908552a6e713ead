//! The files in which a worker remembers the claim of each image.

use std::fs;

use anyhow::Result;

use super::system;
use super::volume::{ClaimRecord, Image, ROOT};

/// `None` if the record is missing or damaged. The controller then writes it again.
pub(super) fn read(image: &Image) -> Option<Box<ClaimRecord>> {
    daemon::stored::read_or_report(path(image).as_ref(), "it is written again from its claim")
}

pub(super) fn write(image: &Image, claim: &ClaimRecord) -> Result<()> {
    system::create_directory(&directory())?;
    Ok(daemon::stored::write(path(image).as_ref(), claim)?)
}

pub(super) fn remove(image: &Image) -> Result<()> {
    system::unless_missing(fs::remove_file(path(image)))
}

fn directory() -> String {
    format!("{ROOT}/claims")
}

fn path(image: &Image) -> String {
    format!("{}/{}", directory(), image.stem())
}
