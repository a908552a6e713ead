//! Whether a backup would do: it is restored into an etcd of its own on this machine's loopback, and read.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::archive::{self, Backup, Manifest};
use super::secrets::{self, Checker, Tally};
use super::{COUNT, counted};
use crate::bundle::Bundle;
use crate::component::{Authority, Certificate, Shared};
use crate::pki::Keyring;
use crate::stack;

/// How long the etcd may take until it answers.
const PATIENCE: Duration = Duration::from_secs(60);

/// Tries it with the programs of a bundle, and decrypts its secrets.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn verify(file: &Path, identity: &Path, bundle: &Bundle) -> Result<(Manifest, Tally)> {
    let folder = tempfile::Builder::new()
        .prefix("gatehouse-backup-")
        .tempdir()?;
    archive::read(file, identity, |backup, snapshot| {
        // Everything in here is as secret as the backup; the folder has mode 0700.
        let kept = folder.path().join("etcd.db");
        io::copy(snapshot, &mut fs::File::create(&kept)?).context("extract the snapshot")?;
        let etcd = bundle.item("etcd");
        let restorer = match etcd.is_some_and(|it| stack::needs_etcdutl(&it.version)) {
            true => "etcdutl",
            false => "etcdctl",
        };
        for program in BTreeSet::from(["etcd", "etcdctl", restorer]) {
            let item = bundle.item(program);
            let item = item.with_context(|| format!("the bundle lacks {program}"))?;
            let mut options = OpenOptions::new();
            options.write(true).create_new(true).mode(0o700);
            let mut file = options.open(folder.path().join(program))?;
            io::copy(&mut bundle.reader(item)?, &mut file)?;
        }
        let tally = read_back(folder.path(), backup, restorer)?;
        Ok((backup.manifest.clone(), tally))
    })
}

fn read_back(folder: &Path, backup: &Backup, restorer: &str) -> Result<Tally> {
    let parts = backup.keys.iter();
    let keys = Keyring::read(&parts.map(|(it, text)| (*it, text.to_string())).collect())?;
    let authority = folder.join("ca.crt");
    fs::write(
        &authority,
        keys.text(Shared::AuthorityCertificate(Authority::Etcd)),
    )?;
    for (name, common_name, server) in [("server", "trial", true), ("root", "root", false)] {
        let pair = keys.issue(&Certificate {
            client: true,
            stem: name.to_owned(),
            authority: Authority::Etcd,
            common_name: common_name.to_owned(),
            organization: None,
            names: vec![Ipv4Addr::LOCALHOST.to_string()],
            server,
            owner: None,
        })?;
        fs::write(folder.join(format!("{name}.crt")), pair.certificate)?;
        fs::write(folder.join(format!("{name}.key")), pair.key.as_bytes())?;
    }
    let run = |program: &str, arguments: &[&str]| -> Result<Output> {
        // A tenant that is root on its single host can craft the snapshot.
        let mut command = Command::new("timeout");
        command.args(["--foreground", "--verbose", "--signal=KILL", "30m"]);
        command.arg(folder.join(program));
        let command = command.current_dir(folder).env("ETCDCTL_API", "3");
        Ok(command.args(arguments).stdin(Stdio::null()).output()?)
    };
    let restored = run(
        restorer,
        &["snapshot", "restore", "etcd.db", "--data-dir=data"],
    )?;
    if !restored.status.success() {
        bail!(
            "etcd cannot restore the snapshot: {}",
            last_words(&restored.stderr)
        );
    }
    let free = [(); 2].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
    let [clients, peers] = free.map(|it| it.and_then(|it| it.local_addr()));
    let (clients, peers) = (
        format!("https://{}", clients?),
        format!("http://{}", peers?),
    );
    let log = fs::File::create(folder.join("log"))?;
    let mut command = Command::new(folder.join("etcd"));
    command.current_dir(folder).args([
        "--data-dir=data",
        "--client-cert-auth",
        "--trusted-ca-file=ca.crt",
        "--cert-file=server.crt",
        "--key-file=server.key",
        &format!("--listen-client-urls={clients}"),
        &format!("--advertise-client-urls={clients}"),
        &format!("--listen-peer-urls={peers}"),
    ]);
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    let mut etcd = Running(command.spawn().context("start etcd")?);
    let access = ["--cacert=ca.crt", "--cert=root.crt", "--key=root.key"];
    let endpoint = format!("--endpoints={clients}");
    let asked = [&COUNT[..], &access, &[&endpoint]].concat();
    let began = Instant::now();
    let answer = loop {
        let answer = run("etcdctl", &asked)?;
        if answer.status.success() {
            break answer.stdout;
        }
        let ended = etcd.0.try_wait()?.is_some();
        if ended || began.elapsed() > PATIENCE {
            let mut log = Vec::new();
            fs::File::open(folder.join("log"))?.read_to_end(&mut log)?;
            let words = if ended { &log } else { &answer.stderr };
            bail!("the restored etcd does not respond: {}", last_words(words));
        }
        sleep(Duration::from_millis(100));
    };
    let count = counted(&String::from_utf8_lossy(&answer))?;
    let expected = backup.manifest.keys;
    if count != expected {
        bail!("the restored etcd has {count} keys, not {expected}");
    }
    check_secrets(keys.text(Shared::Encryption), |arguments| {
        let output = run("etcdctl", &[arguments, &access, &[&endpoint]].concat())?;
        if !output.status.success() {
            bail!(
                "cannot read the backup's secrets: {}",
                last_words(&output.stderr)
            );
        }
        Ok(output.stdout)
    })
}

/// Reads the secrets a page at a time: each may hold a megabyte.
fn check_secrets(
    configuration: &str,
    etcdctl: impl Fn(&[&str]) -> Result<Vec<u8>>,
) -> Result<Tally> {
    #[derive(Deserialize)]
    struct Page {
        #[serde(rename = "header")]
        _header: serde::de::IgnoredAny,
        #[serde(default)]
        kvs: Vec<Entry>,
        #[serde(default)]
        more: bool,
    }
    #[derive(Deserialize)]
    struct Entry {
        key: String,
        #[serde(default)]
        value: String,
    }
    let mut checker = Checker::new(configuration)?;
    // `0` follows `/`.
    let end = secrets::PREFIX.trim_end_matches('/').to_owned() + "0";
    let mut start = secrets::PREFIX.to_owned();
    loop {
        let get = ["get", &start, &end, "--limit=200", "-w", "json"];
        let output = etcdctl(&[&get[..], &["--command-timeout=120s"]].concat())?;
        let page: Page =
            serde_json::from_slice(&output).context("cannot parse the backup's secrets")?;
        for entry in &page.kvs {
            let key = STANDARD.decode(&entry.key)?;
            checker.check(&key, &STANDARD.decode(&entry.value)?)?;
            // The next possible key: an argument cannot hold NUL, and neither can a name.
            start = String::from_utf8(key)? + "\u{1}";
        }
        if !page.more {
            return Ok(checker.tally);
        }
    }
}

/// Ends with its value.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn last_words(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let last = text.lines().rev().find(|it| !it.trim().is_empty());
    last.unwrap_or("no output").to_owned()
}
