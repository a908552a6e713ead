//! Finds a component's newest patch. It asks for the next patch's own files, so it needs no other server than the download does.

use std::collections::BTreeMap;

use anyhow::Result;
use config::cluster::Version;

use super::{Downloads, image, sum_of};
use crate::model::stack::official::{self, Architecture, Place};

/// Projects sometimes skip a number.
const LOOKAHEAD: u16 = 2;
/// Ends the search on a mirror that claims to have everything.
const MAX_STEPS: u16 = 100;

pub(super) async fn patch(
    downloads: &Downloads,
    name: &str,
    oldest: Version,
    architecture: Architecture,
) -> Result<Version> {
    let mut newest = oldest;
    for step in 1..=MAX_STEPS {
        let patch = oldest.patch.saturating_add(step);
        if patch > newest.patch.saturating_add(LOOKAHEAD) {
            break;
        }
        let candidate = Version { patch, ..oldest };
        if exists(downloads, name, candidate, architecture).await? {
            newest = candidate;
        }
    }
    Ok(newest)
}

async fn exists(
    downloads: &Downloads,
    name: &str,
    version: Version,
    architecture: Architecture,
) -> Result<bool> {
    let versions = BTreeMap::from([(name.to_owned(), version.to_string())]);
    for release in official::releases(&versions, architecture) {
        let exists = match &release.place {
            Place::Files(files) if downloads.internet().is_none() => {
                files.iter().all(|it| downloads.place(&it.address).exists())
            }
            Place::Files(files) => match files.first() {
                Some(file) => {
                    let sums = downloads.text_if_exists(&file.sums).await?;
                    sums.is_some_and(|it| sum_of(&it, file.name()).is_some())
                }
                None => false,
            },
            Place::Image(reference) | Place::ProgramOfImage(reference) => {
                image::exists(downloads, reference).await?
            }
        };
        if !exists {
            return Ok(false);
        }
    }
    Ok(true)
}
