//! A backup of the platform: one line of JSON and a tar archive of the broker's host, encrypted together by age.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};

use age::{Encryptor, Recipient};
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

/// Where consistent copies of the two stores are made and unpacked.
pub(crate) const SNAPSHOT: &str = "/var/lib/gatehouse/snapshot";

pub(crate) const REGISTRY_FILE: &str = "/var/lib/gatehouse/router/registry.redb";

/// What an archive holds, and all that is extracted from one.
fn members() -> String {
    let state = agent::layout::STATE;
    format!(".{SNAPSHOT} .{state}/pool .{state}/broker .{state}/backups .{BUNDLES}")
}

/// Separates a login script's output from the archive.
const MARK: &str = "gatehouse: the archive starts";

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
    site.script(host, &format!("rm -rf {SNAPSHOT}; install -d -m 711 {SNAPSHOT}; install -d -m 700 -o gatehouse {SNAPSHOT}/registry"))?;
    if !is_embedded {
        return match copy_registry(site, host, STORE_CONFIG, &format!("{SNAPSHOT}/registry")) {
            Err(_) if site.etcd(host).run(&["endpoint", "health"]).is_err() => {
                snapshot_member(site, host)
            }
            result => result.map(drop),
        };
    }
    // A file that has not changed during the copy is as consistent as after a crash.
    let (from, to) = (REGISTRY_FILE, format!("{SNAPSHOT}/registry/registry.redb"));
    site.script(
        host,
        &format!("until cmp -s {from} {to}; do cp -p {from} {to}; done"),
    )
    .map(drop)
}

/// Without a quorum, a temporary etcd serves a copy of this host's member.
fn snapshot_member(site: &Site<'_>, host: &str) -> Result<()> {
    const URL: &str = "https://127.0.0.1:12379";
    const UNIT: &str = "gatehouse-etcd-copy";
    site.environment.notice(&format!(
        "etcd has no quorum, so the route registry is read from the member on {host}."
    ));
    let (etcd, config) = (
        agent::layout::program("etcd"),
        format!("{SNAPSHOT}/store.yaml"),
    );
    let start = format!(
        "umask 022; cat >{config}; systemctl stop {UNIT} 2>/dev/null || true
        systemd-run --quiet --collect --unit={UNIT} -p Type=notify -p RuntimeMaxSec=1h -p PrivateTmp=yes -p WorkingDirectory=/var/tmp \
            -p 'ExecStartPre=cp -a /var/lib/etcd/data data' \
            {etcd} --force-new-cluster --data-dir=data --listen-peer-urls=unix://peer:0 \
            --listen-client-urls={URL} --advertise-client-urls={URL} --client-cert-auth --trusted-ca-file=/etc/etcd/pki/ca.crt \
            --cert-file=/etc/etcd/pki/server.crt --key-file=/etc/etcd/pki/server.key"
    );
    site.run(host, &["sh", "-ec", &start], &etcd_config(URL))?;
    let result = copy_registry(site, host, &config, &format!("{SNAPSHOT}/registry"));
    site.run(host, &["systemctl", "stop", UNIT], "")
        .and(result)
        .map(drop)
}

/// Returns whether the source had any data.
pub(crate) fn copy_registry(site: &Site<'_>, host: &str, from: &str, to: &str) -> Result<bool> {
    match site.script(host, &format!("runuser -u gatehouse -- /usr/local/bin/router registry copy --replace --from {from} --to {to}")) {
        Err(error) if error.to_string().contains("nothing to copy") => Ok(false),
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
    site.script(host, &format!("mkdir -p {SNAPSHOT}; /usr/local/bin/provisioner fleet store backup {SNAPSHOT}/broker.json"))?;
    let excluded = String::from_iter(without.iter().map(|it| format!(" --exclude=.{it}")));

    // tar exits with 1 if a file has changed meanwhile.
    let script = format!(
        "printf '\\n{MARK}\\n'; tar -C / -c --exclude='*/broker/broker.*'{excluded} {} || [ $? = 1 ]",
        members()
    );
    let mut input = BufReader::new(pipe(site, host, &script)?);
    let is_marked = input
        .by_ref()
        .split(b'\n')
        .map_while(Result::ok)
        .any(|it| it == MARK.as_bytes());
    let result = is_marked
        .then(|| consume(&mut input))
        .context("the archive is missing")
        .flatten();
    finish(input.into_inner(), result)?;
    discard_snapshot(site, host)
}

/// Extracts such an archive. Leases that it replaces are kept beside it.
pub(crate) fn unpack(site: &Site<'_>, host: &str, archive: &mut dyn Read) -> Result<()> {
    site.script(
        host,
        "f=/var/lib/gatehouse/pool/leases.json; [ ! -e $f ] || cp -p --backup=numbered $f $f.old",
    )?;
    let mut pipe = pipe(
        site,
        host,
        &format!(
            "rm -rf {SNAPSHOT} && tar -C / -x --ignore-zeros {} && sync -f {SNAPSHOT}",
            members()
        ),
    )?;
    let result = stream::copy(archive, &mut pipe, |_| Ok(())).map(drop);
    pipe.close_input();
    finish(pipe, result)
}

pub(crate) fn discard_snapshot(site: &Site<'_>, host: &str) -> Result<()> {
    site.run(host, &["rm", "-rf", SNAPSHOT], "").map(drop)
}

fn pipe(site: &Site<'_>, host: &str, script: &str) -> Result<Pipe> {
    let command = site
        .environment
        .transport
        .shell_command(site.host(host)?, script);
    Pipe::start(
        command.context("this transport cannot carry an archive")?,
        &site.environment.cancel,
    )
}

fn finish(mut pipe: Pipe, result: Result<()>) -> Result<()> {
    let result = result.and_then(|()| {
        ensure!(pipe.exit_code()? == Some(0), "tar failed");
        Ok(())
    });
    pipe.finish(result)
}
