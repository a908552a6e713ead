//! A backup of the platform: one line of JSON and a tar archive of a broker's host, encrypted together by age.

pub(crate) mod offsite;
pub(crate) mod recovery_file;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use age::{Encryptor, Recipient};
use agent::edge::{COPY_CONFIG, COPY_UNIT, COPY_URL, SNAPSHOT, Task};
use agent::storage::stream;
use anyhow::{Context as _, Result, ensure};
use broker::replication::ID_FILE;
use broker::storage::mirror::INCOMING;
use config::pool::parse_host_key;
use serde::{Deserialize, Serialize};

use self::offsite::{FROZEN, Repository, STAGE};
use crate::backup::archive::decrypt;
use crate::host::environment::CancelToken;
use crate::host::remote::Pipe;
use crate::host::site::Site;
use crate::model::plan::action::PlatformBackup;
use crate::platform::model::broker::{CONFIG, POOL, SSH_DIRECTORY, SSH_KEY, configs_for};
use crate::platform::model::{
    BUNDLES, PROVISIONER, Platform, Record, STORE_CONFIG, SshKey, Store, etcd_config,
};

pub(crate) const FORMAT: u32 = 1;
const MAX_HEADER_BYTES: u64 = 16 << 20;
pub(crate) const BACKUPS: &str = "/var/lib/gatehouse/backups";

/// What a file's archive holds, and all that is extracted from one.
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

impl Header {
    /// It returns no error, which may quote a secret.
    fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Self>(bytes)
            .ok()
            .filter(|it| it.format == FORMAT)
    }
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

/// A file's header, and the archive after it.
fn open(file: &Path, identity: &Path) -> Result<(Header, impl Read + use<>)> {
    read_header(file, decrypt(file, identity)?)
}

fn read_header<R: Read>(file: &Path, plaintext: R) -> Result<(Header, BufReader<R>)> {
    let (name, mut line) = (file.display(), Vec::new());
    let mut input = BufReader::new(plaintext);
    input
        .by_ref()
        .take(MAX_HEADER_BYTES)
        .read_until(b'\n', &mut line)
        .with_context(|| format!("{name} is damaged"))?;
    let header = Header::parse(&line).with_context(|| {
        format!("{name} is not a backup of a platform, or is from a newer provisioner")
    })?;
    Ok((header, input))
}

/// Reads a whole file, which proves that it is undamaged. restic checks a scheduled backup's data when that is read.
pub(crate) fn verify(backup: &PlatformBackup, cancel: &CancelToken) -> Result<Header> {
    let (file, identity) = match backup {
        PlatformBackup::File { file, identity } => (file, identity),
        PlatformBackup::Offsite(place, id) => return Repository::open(place, cancel)?.header(id),
    };
    let (mut header, mut archive) = open(file, identity)?;
    if header.record.ssh_key.is_none() {
        header.record.ssh_key = find_ssh_key(&mut archive);
    }
    io::copy(&mut archive, &mut io::sink())
        .with_context(|| format!("{} is damaged", file.display()))?;
    Ok(header)
}

/// A backup of 0.2.0 has the broker's key only in its archive.
fn find_ssh_key(archive: &mut dyn Read) -> Option<SshKey> {
    let (mut archive, mut private, mut public) = (tar::Archive::new(archive), None, None);
    for entry in archive.entries().ok()? {
        let entry = entry.ok()?;
        let path = entry.path_bytes().into_owned();
        let found = match path.strip_prefix(format!(".{SSH_KEY}").as_bytes()) {
            Some(b"") => &mut private,
            Some(b".pub") => &mut public,
            _ => continue,
        };
        *found = io::read_to_string(entry.take(MAX_HEADER_BYTES)).ok();
    }
    Some(SshKey {
        private: private?,
        public: parse_host_key(&public?).ok()?,
    })
}

/// Passes a backup's tar archive to `consume`, and reads what that leaves.
pub(crate) fn read(
    backup: &PlatformBackup,
    cancel: &CancelToken,
    consume: impl FnOnce(&mut dyn Read) -> Result<()>,
) -> Result<()> {
    let all = |input: &mut dyn Read| {
        consume(input).and_then(|()| Ok(io::copy(input, &mut io::sink()).map(drop)?))
    };
    match backup {
        PlatformBackup::File { file, identity } => all(&mut open(file, identity)?.1),
        PlatformBackup::Offsite(place, id) => {
            let repository = Repository::open(place, cancel)?;
            let mut pipe = repository.archive(id)?;
            let result = all(&mut pipe);
            finish(pipe, result)
        }
    }
}

/// Copies the route registry's store to [`SNAPSHOT`] while the router runs.
pub(crate) fn snapshot_embedded_registry(site: &Site<'_>, host: &str) -> Result<()> {
    site.perform(host, Task::PrepareSnapshot)?;
    site.perform(host, Task::SnapshotEmbedded).map(drop)
}

/// Copies the route registry, the broker's records and the pool's leases to [`SNAPSHOT`], while all are in use.
pub(crate) fn snapshot(site: &Site<'_>, host: &str, platform: &Platform) -> Result<()> {
    let records = |config: &str, pool: &str| {
        site.run(
            host,
            &[
                PROVISIONER,
                "fleet",
                "--config",
                config,
                "store",
                "backup",
                &format!("{SNAPSHOT}/broker.json"),
            ],
            "",
        )?;
        if platform.record.has_shared_broker && platform.source.spec.pool.is_some() {
            site.run(
                host,
                &[
                    PROVISIONER,
                    "pool",
                    "--file",
                    pool,
                    "backup",
                    &format!("{SNAPSHOT}/leases.json"),
                ],
                "",
            )?;
        }
        Ok(())
    };
    if platform.record.store != Some(Store::Etcd) {
        return snapshot_embedded_registry(site, host).and_then(|()| records(CONFIG, POOL));
    }
    site.perform(host, Task::PrepareSnapshot)?;
    let registry =
        |from| copy_registry(site, host, from, &format!("{SNAPSHOT}/registry")).map(drop);
    let result = registry(STORE_CONFIG);
    if result.is_ok() || site.etcd(host).run(&["endpoint", "health"]).is_ok() {
        return result.and_then(|()| records(CONFIG, POOL));
    }
    site.environment.notice(&format!(
        "etcd has no quorum, so its data is read from the member on {host}."
    ));
    site.perform(host, Task::ServeMemberCopy(etcd_config(COPY_URL)))?;
    let result = registry(COPY_CONFIG).and_then(|()| {
        if !platform.record.has_shared_broker {
            return records(CONFIG, POOL);
        }
        let paths = ["broker", "pool"].map(|it| format!("{SNAPSHOT}/{it}.yaml"));
        for (path, text) in paths.iter().zip(configs_for(
            platform,
            COPY_URL,
            &format!("{SNAPSHOT}/state"),
        )) {
            site.run(host, &["install", "-m600", "/dev/stdin", path], &text)?;
        }
        records(&paths[0], &paths[1])
    });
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
    let transient = [
        FROZEN.to_owned(),
        format!("{BACKUPS}/{INCOMING}"),
        format!("{BACKUPS}/{ID_FILE}"),
        format!("{BACKUPS}/{}", broker::storage::replicas::STATE),
    ];
    let mut arguments = vec!["--exclude=*/broker/broker.*".to_owned()];
    arguments.extend(
        without
            .iter()
            .chain(&transient)
            .map(|path| format!("--exclude=.{path}")),
    );
    arguments.extend(members());
    read_tar(site, host, &arguments, consume)?;
    discard_snapshot(site, host)
}

/// Extracts a backup. Leases that it replaces are kept beside it.
pub(crate) fn unpack(site: &Site<'_>, host: &str, backup: &PlatformBackup) -> Result<()> {
    let arguments = match backup {
        PlatformBackup::File { .. } => members(),
        PlatformBackup::Offsite(..) => {
            let moves = [(STAGE, SNAPSHOT), (FROZEN, BACKUPS)];
            let moves =
                moves.map(|(from, to)| format!("--transform=s,^{},{},", &from[1..], &to[1..]));
            let paths = [STAGE, FROZEN, SSH_DIRECTORY, BUNDLES].map(|it| it[1..].to_owned());
            [&moves[..], &paths].concat()
        }
    };
    site.perform(host, Task::PrepareRestore)?;
    read(backup, &site.environment.cancel, |it| {
        write_tar(site, host, &arguments, it)
    })
}

/// Copies what these arguments of tar select from one host to another.
pub(crate) fn transfer(site: &Site<'_>, from: &str, to: &str, arguments: &[String]) -> Result<()> {
    read_tar(site, from, arguments, |it| {
        write_tar(site, to, arguments, it)
    })
}

fn read_tar(
    site: &Site<'_>,
    host: &str,
    arguments: &[String],
    consume: impl FnOnce(&mut dyn Read) -> Result<()>,
) -> Result<()> {
    let command = ["pack", "--"].map(str::to_owned);
    let mut input = BufReader::new(site.pipe(host, &[&command[..], arguments].concat())?);
    let result = stream::read_result(&mut input).and_then(|()| consume(&mut input));
    finish(input.into_inner(), result)
}

fn write_tar(
    site: &Site<'_>,
    host: &str,
    arguments: &[String],
    archive: &mut dyn Read,
) -> Result<()> {
    let command = ["unpack", "--"].map(str::to_owned);
    let mut pipe = site.pipe(host, &[&command[..], arguments].concat())?;
    let result = stream::copy(archive, &mut pipe, |_| Ok(())).map(drop);
    pipe.close_input();
    finish(pipe, result)
}

pub(crate) fn discard_snapshot(site: &Site<'_>, host: &str) -> Result<()> {
    site.run(host, &["rm", "-rf", SNAPSHOT], "").map(drop)
}

fn finish(mut pipe: Pipe, result: Result<()>) -> Result<()> {
    let result = result.and_then(|()| {
        ensure!(pipe.exit_code()? == Some(0), "the archive is incomplete");
        Ok(())
    });
    pipe.finish(result)
}
