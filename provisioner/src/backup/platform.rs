//! A backup of the platform: one line of JSON and a tar archive of the broker's host, encrypted together by age.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};

use age::{Encryptor, Recipient};
use agent::edge::{COPY_CONFIG, COPY_UNIT, COPY_URL, SNAPSHOT, Task};
use agent::storage::stream;
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use super::archive::decrypt;
use crate::host::remote::Pipe;
use crate::host::site::Site;
use crate::model::plan::action::PlatformBackup;
use crate::model::render::platform::{BUNDLES, Record, STORE_CONFIG, etcd_config};

pub(crate) const FORMAT: u32 = 1;
const MAX_HEADER_BYTES: u64 = 16 << 20;
pub(crate) const PROVISIONER: &str = "/usr/local/bin/provisioner";

/// What an archive holds, and all that is extracted from one.
fn members() -> Vec<String> {
    let state =
        ["pool", "broker", "backups"].map(|name| format!(".{}/{name}", agent::layout::STATE));
    [&[format!(".{SNAPSHOT}"), format!(".{BUNDLES}")], &state[..]].concat()
}

/// The first line. It has no `Debug`, so that it cannot reach a log.
#[derive(Serialize, Deserialize)]
pub(crate) struct Header {
    pub format: u32,
    pub taken: String,
    pub record: Record,
    /// The CAs, by path.
    pub keys: BTreeMap<String, String>,
    /// The bundles that it leaves out because the operator has them: the Kubernetes version, by directory.
    pub bundles: BTreeMap<String, String>,
}

pub(crate) fn write(
    output: impl Write,
    recipients: &[Box<dyn Recipient + Send>],
    header: &Header,
    archive: &mut dyn Read,
) -> Result<()> {
    let mut output =
        Encryptor::with_recipients(recipients.iter().map(|it| &**it as &dyn Recipient))?
            .wrap_output(output)?;
    serde_json::to_writer(&mut output, header)?;
    output.write_all(b"\n")?;
    stream::copy(archive, &mut output, |_| Ok(()))?;
    Ok(output.finish()?.flush()?)
}

/// The header, and the archive after it.
pub(crate) fn open(backup: &PlatformBackup) -> Result<(Header, impl Read + use<>)> {
    let (name, mut line) = (backup.file.display(), Vec::new());
    let mut input = BufReader::new(decrypt(&backup.file, &backup.identity)?);
    input
        .by_ref()
        .take(MAX_HEADER_BYTES)
        .read_until(b'\n', &mut line)
        .with_context(|| format!("{name} is damaged"))?;
    // serde's error may quote a secret.
    let header = serde_json::from_slice::<Header>(&line)
        .ok()
        .filter(|it| it.format == FORMAT);
    Ok((
        header.with_context(|| {
            format!("{name} is not a backup of a platform, or is from a newer provisioner")
        })?,
        input,
    ))
}

/// Reads the whole file, which proves that it is undamaged.
pub(crate) fn verify(backup: &PlatformBackup) -> Result<Header> {
    let (header, mut archive) = open(backup)?;
    io::copy(&mut archive, &mut io::sink())
        .with_context(|| format!("{} is damaged", backup.file.display()))?;
    Ok(header)
}

/// Copies the route registry's store to [`SNAPSHOT`] while the router runs.
pub(crate) fn snapshot_registry(site: &Site<'_>, host: &str, is_embedded: bool) -> Result<()> {
    site.perform(host, Task::PrepareSnapshot)?;
    if is_embedded {
        return site.perform(host, Task::SnapshotEmbedded).map(drop);
    }
    let copy = |from| copy_registry(site, host, from, &format!("{SNAPSHOT}/registry")).map(drop);
    let result = copy(STORE_CONFIG);
    if result.is_ok() || site.etcd(host).run(&["endpoint", "health"]).is_ok() {
        return result;
    }
    site.environment.notice(&format!(
        "etcd has no quorum, so the route registry is read from the member on {host}."
    ));
    site.perform(host, Task::ServeMemberCopy(etcd_config(COPY_URL)))?;
    let result = copy(COPY_CONFIG);
    site.run(host, &["systemctl", "stop", COPY_UNIT], "")?;
    result
}

/// Returns whether the source had any data.
pub(crate) fn copy_registry(site: &Site<'_>, host: &str, from: &str, to: &str) -> Result<bool> {
    let router = ["runuser", "-u", "gatehouse", "--", "/usr/local/bin/router"];
    let copy = ["registry", "copy", "--replace", "--from", from, "--to", to];
    match site.run(host, &[&router[..], &copy].concat(), "") {
        Err(error) if error.to_string().contains(config::phrases::EMPTY_STORE) => Ok(false),
        result => result.map(|_| true),
    }
}

/// Passes an archive of the broker's data and of [`SNAPSHOT`] to `consume`.
pub(crate) fn pack(
    site: &Site<'_>,
    host: &str,
    without: &[String],
    consume: impl FnOnce(&mut dyn Read) -> Result<()>,
) -> Result<()> {
    site.run(host, &["mkdir", "-p", SNAPSHOT], "")?;
    let store = &format!("{SNAPSHOT}/broker.json");
    site.run(host, &[PROVISIONER, "fleet", "store", "backup", store], "")?;
    let mut arguments = Vec::from(["pack", "--", "--exclude=*/broker/broker.*"].map(str::to_owned));
    arguments.extend(without.iter().map(|path| format!("--exclude=.{path}")));
    arguments.extend(members());
    let mut input = BufReader::new(site.pipe(host, &arguments)?);
    let result = stream::read_result(&mut input).and_then(|()| consume(&mut input));
    finish(input.into_inner(), result)?;
    discard_snapshot(site, host)
}

/// Extracts such an archive. Leases that it replaces are kept beside it.
pub(crate) fn unpack(site: &Site<'_>, host: &str, archive: &mut dyn Read) -> Result<()> {
    let mut pipe = site.pipe(host, &[vec!["unpack".to_owned()], members()].concat())?;
    let result = stream::copy(archive, &mut pipe, |_| Ok(())).map(drop);
    pipe.close_input();
    finish(pipe, result)
}

pub(crate) fn discard_snapshot(site: &Site<'_>, host: &str) -> Result<()> {
    site.run(host, &["rm", "-rf", SNAPSHOT], "").map(drop)
}

fn finish(mut pipe: Pipe, result: Result<()>) -> Result<()> {
    let result = result.and_then(|()| {
        ensure!(pipe.exit_code()? == Some(0), "tar failed");
        Ok(())
    });
    pipe.finish(result)
}
