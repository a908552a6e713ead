//! Official releases, from their makers into a bundle.

mod downloads;
mod image;
mod ingress;
mod lock;
mod newest;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use config::cluster::Version;
use daemon::output;
use flate2::read::GzDecoder;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;

pub(crate) use self::downloads::Downloads;
use self::lock::Choice;
pub(crate) use self::lock::Lock;
use crate::model::bundle::{Created, check_output, create, recreate};
use crate::model::stack::official::{self, Architecture, Download, Kubernetes, Place, Release};
use crate::model::stack::pairs::gateway_mismatch;

/// How many files come at once.
const AT_ONCE: usize = 4;

/// Which releases.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Order {
    /// The newest patches that go with this Kubernetes, except where the lock overrides them.
    Newest(Kubernetes),
    /// Exactly those of the lock, which must have no [inconsistencies](Lock::inconsistencies).
    Locked,
}

/// Downloads the releases, packs them with Gatehouse's binaries from the directory `own`, and records them in `lock`.
///
/// # Errors
/// A version does not exist, a file is missing or is not what its makers published, or the bundle cannot be written.
pub(crate) fn fetch(
    order: Order,
    lock: &mut Lock,
    downloads: &Downloads,
    own: Option<&Path>,
    output: &Path,
) -> Result<Created> {
    check_output(output)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let folder = downloads.room()?;
    own_programs(own, lock.architecture, folder.path())?;
    if let Order::Newest(kubernetes) = order {
        let mut versions = runtime.block_on(choose(downloads, lock, kubernetes))?;
        output::warn(&runtime.block_on(ingress::fall_back(downloads, lock, &mut versions))?);
        let version = |name| versions.get(name).map(String::as_str);
        if let Some(reason) = gateway_mismatch(version("traefik"), version("gateway-api")) {
            bail!(reason);
        }
        output::warn(&lock.downgrades(&versions));
        output::warn(&runtime.block_on(newest::abandoned_series(
            downloads,
            &versions,
            lock.architecture,
        )));
        lock.versions = versions;
        lock.digests.clear();
    }
    let releases = official::releases(&lock.versions, lock.architecture);
    lock.digests = runtime.block_on(
        stream::iter(&releases)
            .map(|release| bring(downloads, release, lock, folder.path()))
            .buffer_unordered(AT_ONCE)
            .try_concat(),
    )?;
    Ok(match order {
        Order::Newest(_) => create(folder.path(), output)?,
        Order::Locked => recreate(folder.path(), output)?,
    })
}

/// The version of each component.
async fn choose(
    downloads: &Downloads,
    lock: &Lock,
    kubernetes: Kubernetes,
) -> Result<BTreeMap<String, String>> {
    let kubernetes = patch(downloads, kubernetes).await?;
    let choices = lock.choices(kubernetes).map_err(anyhow::Error::msg)?;
    let resolve = async |(name, choice): (String, Choice)| {
        let version = match choice {
            Choice::Exactly(version) => version,
            Choice::AtLeast(oldest) => {
                let newest = newest::patch(downloads, &name, oldest, lock.architecture).await;
                newest
                    .with_context(|| format!("cannot look for the newest patch of {name}"))?
                    .to_string()
            }
        };
        anyhow::Ok((name, version))
    };
    stream::iter(choices)
        .map(resolve)
        .buffer_unordered(AT_ONCE)
        .try_collect()
        .await
}

/// The version that is meant.
async fn patch(downloads: &Downloads, kubernetes: Kubernetes) -> Result<Version> {
    let address = match kubernetes {
        Kubernetes::Patch(version) => return Ok(version),
        Kubernetes::Minor(minor) => official::newest(minor),
    };
    let text = downloads.text(&address).await?;
    let newest = text.trim();
    Version::parse(newest)
        .map_err(|_| anyhow!("{address}: returned {newest:?}, which is not a version"))
}

/// A release, as a folder that bundles are made of. It must have the digests in the lock, if any. Returns its own.
async fn bring(
    downloads: &Downloads,
    release: &Release,
    lock: &Lock,
    folder: &Path,
) -> Result<BTreeMap<String, String>> {
    let locked = |address: &str| lock.digests.get(address).map(String::as_str);
    let mut digests = BTreeMap::new();
    let place = folder.join(release.component).join(&release.version);
    for item in &release.items {
        fs::create_dir_all(place.join(item).parent().unwrap_or(&place))?;
    }
    fs::write(place.join("LICENSE"), release.licence)?;
    match &release.place {
        Place::Files(files) => {
            let mut wanted: Vec<&str> = release.items.clone();
            for (index, file) in files.iter().enumerate() {
                let sha256 = match locked(&file.address) {
                    Some(sha256) => sha256.to_owned(),
                    None => published_sum(downloads, file).await?,
                };
                let path = downloads.file(&file.address, &sha256).await?;
                digests.insert(file.address.clone(), sha256);
                if path.extension().is_some_and(|it| it == "gz" || it == "tgz") {
                    unpack(&path, &mut wanted, &place)
                        .with_context(|| path.display().to_string())?;
                } else if let Some(item) = release.items.get(index) {
                    link(&path, &place.join(item))?;
                    wanted.retain(|it| it != item);
                }
            }
            if !wanted.is_empty() {
                let (component, version) = (release.component, &release.version);
                bail!("{component} {version} has no {}", wanted.join(", "));
            }
        }
        Place::Image(reference) | Place::ProgramOfImage(reference) => {
            let (path, digest) =
                image::save(downloads, reference, lock.architecture, locked(reference)).await?;
            digests.insert(reference.clone(), digest);
            for item in &release.items {
                match release.place {
                    Place::Image(_) => link(&path, &place.join(item))?,
                    _ => image::program(&path, item, &place.join(item))?,
                }
            }
        }
    }
    Ok(digests)
}

/// The SHA-256 that a file's project publishes.
async fn published_sum(downloads: &Downloads, file: &Download) -> Result<String> {
    // A directory of downloads that an earlier provisioner filled has the published checksum.
    let is_stored = downloads.internet().is_none() && downloads.place(&file.sums).exists();
    if let Some(known) = file.sha256.filter(|_| !is_stored) {
        return Ok(known.to_owned());
    }
    let [host, sums_host] =
        [&file.address, &file.sums].map(|it| it.split('/').nth(2).unwrap_or_default());
    let is_mirrored = |host| {
        downloads
            .internet()
            .is_some_and(|it| it.mirrors.contains_key(host))
    };
    let sums = match downloads.text(&file.sums).await {
        Err(error) if is_mirrored(host) && !is_mirrored(sums_host) => {
            bail!(
                "{error:#}\nThe checksum of {} is on another host: add --mirror {sums_host}=URL",
                file.address
            )
        }
        sums => sums?,
    };
    let name = file.name();
    sum_of(&sums, name).with_context(|| format!("{}: lists no SHA-256 for {name}", file.sums))
}

/// A file's SHA-256 in what `sha256sum` wrote, in a file that holds nothing else, or in what GitHub says of a release.
fn sum_of(sums: &str, name: &str) -> Option<String> {
    let is_sum = |text: &&str| lock::is_sha256(text);
    if sums.trim_start().starts_with('{') {
        let release: Value = serde_json::from_str(sums).ok()?;
        let mut assets = release["assets"].as_array()?.iter();
        let digest = assets.find(|it| it["name"] == name)?["digest"].as_str()?;
        let sum = digest.strip_prefix("sha256:").filter(is_sum);
        return sum.map(str::to_owned);
    }
    let mut words = sums.split_whitespace();
    if let (Some(only), None) = (words.next(), words.next()) {
        return Some(only).filter(is_sum).map(str::to_owned);
    }
    sums.lines().find_map(|line| {
        let (sum, of) = line.split_once(' ')?;
        let of = of
            .trim_start()
            .trim_start_matches('*')
            .trim_start_matches("./");
        let sum = Some(sum).filter(|it| of.trim_end() == name && is_sum(it));
        sum.map(str::to_owned)
    })
}

/// Takes the wanted programs out of an archive. They lie in folders that differ from release to release.
fn unpack(archive: &Path, wanted: &mut Vec<&str>, place: &Path) -> Result<()> {
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(archive)?));
    for entry in archive.entries()? {
        let mut entry = entry?;
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let path = entry.path()?.into_owned();
        let found = wanted
            .iter()
            .position(|it| path.file_name() == Path::new(it).file_name());
        if let Some(index) = found {
            let item = wanted.swap_remove(index);
            io::copy(&mut entry, &mut File::create_new(place.join(item))?)?;
        }
    }
    Ok(())
}

/// They are in the same folder, so that this takes no room.
fn link(from: &Path, to: &Path) -> Result<()> {
    fs::hard_link(from, to)
        .or_else(|_| fs::copy(from, to).map(drop))
        .with_context(|| to.display().to_string())
}

/// Gatehouse's binaries: those in `directory`, or else this one and those beside it.
fn own_programs(directory: Option<&Path>, architecture: Architecture, folder: &Path) -> Result<()> {
    let own = match directory {
        Some(directory) => directory.join("provisioner"),
        None if architecture == Architecture::OWN => std::env::current_exe()?,
        None => bail!(
            "a bundle for {0} needs Gatehouse's binaries for {0}: name their directory with --binaries",
            architecture.name()
        ),
    };
    if !own.is_file() {
        bail!("{} is missing", own.display());
    }
    let place = folder.join("gatehouse").join(env!("CARGO_PKG_VERSION"));
    fs::create_dir_all(&place)?;
    fs::write(place.join("LICENSE"), env!("CARGO_PKG_LICENSE"))?;
    link(&own, &place.join("provisioner"))?;
    if let Some(agent) = agent::binary::next_to(&own) {
        fs::write(place.join(agent::binary::NAME), agent)?;
    }
    for name in ["nodeguard", "router"] {
        let beside = own.with_file_name(name);
        if !beside.is_file() {
            bail!(
                "{} is missing: install Gatehouse's {name} in the same directory as the \
                 provisioner",
                beside.display()
            );
        }
        link(&beside, &place.join(name))?;
    }
    Ok(())
}
