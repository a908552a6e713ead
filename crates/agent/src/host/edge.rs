//! Runs a [`Task`], and packs and unpacks the platform's data.

use std::path::Path;
use std::time::Duration;
use std::{fs, process};

use anyhow::{Context as _, Result, ensure};
use registry_client::named::connect;

use super::get::block_on;
use super::run;
use crate::edge::{
    BROKER_FILE, COPY_CONFIG, COPY_UNIT, COPY_URL, KNOWN_HOSTS, LEASES_FILE, Login, REGISTRY_FILE,
    SERIAL, SNAPSHOT, Task, copy_stable, is_listening, serial_of,
};
use crate::layout;
use crate::protocol::Command;
use crate::protocol::limits::EDGE_TASK_SECONDS;

const BROKER: &str = "gatehouse-broker";
const PARALLEL_CHECKS: usize = 32;
const MAX_OUTPUT_CHARS: usize = 500;

pub(super) fn perform(task: &Task) -> Result<String> {
    match task {
        Task::PrepareSnapshot => {
            as_root(&["rm", "-rf", SNAPSHOT])?;
            as_root(&["install", "-d", "-m711", SNAPSHOT])?;
            create_private(&format!("{SNAPSHOT}/registry"), "gatehouse")
        }
        Task::SnapshotEmbedded => {
            let copy = &format!("{SNAPSHOT}/registry/registry.redb");
            copy_stable(REGISTRY_FILE, copy)?;
            Ok(String::new())
        }
        Task::ServeMemberCopy(config) => serve_member_copy(config),
        Task::SetBrokerStoreAside => keep_old(&["mv"], BROKER_FILE),
        Task::PrepareRestore => {
            keep_old(&["cp", "-p"], LEASES_FILE)?;
            as_root(&["rm", "-rf", SNAPSHOT])
        }
        Task::LinkBundle {
            items,
            manifest: (manifest, text),
        } => {
            for (sha256, path) in items {
                fs::create_dir_all(Path::new(path).with_file_name(""))?;
                // Hard links let bundles share their items.
                as_root(&["cp", "-lf", &layout::item(sha256), path])?;
            }
            let new = &format!("{manifest}.new");
            fs::write(new, text)?;
            as_root(&["sync", "-f", new])?;
            as_root(&["mv", new, manifest])
        }
        Task::SetKnownHosts(text) => replace_known_hosts(text, None),
        Task::Authorize(user, key) => {
            if let Some(key) = key {
                authorize(user, key)?;
            }
            let read = |kind| fs::read_to_string(format!("/etc/ssh/ssh_host_{kind}_key.pub"));
            Ok(["ecdsa", "ed25519", "rsa"]
                .into_iter()
                .flat_map(read)
                .collect())
        }
        Task::Trust { name, keys, login } => trust(name, keys, login.as_ref()),
        Task::TryLogins(logins) => Ok(lines(&Vec::from_iter(logins), |(name, login)| {
            let is_up = login.bastion.is_some()
                || block_on(async {
                    connect(&login.address, login.port, Duration::from_secs(3))
                        .await
                        .map_err(anyhow::Error::msg)
                })
                .is_ok();
            (is_up && log_in(login, KNOWN_HOSTS, "").is_err()).then(|| (*name).clone())
        })),
        Task::RunOnHosts(logins, script) => Ok(lines(&Vec::from_iter(logins), |(name, login)| {
            let output = log_in(login, KNOWN_HOSTS, script).ok()?;
            // A tenant may control the host.
            let printable = output.chars().filter(|it| !it.is_control());
            Some(format!(
                "{name} {}",
                String::from_iter(printable.take(MAX_OUTPUT_CHARS))
            ))
        })),
        Task::Connect(addresses) => Ok(lines(addresses, |it| {
            is_listening(it).then(|| it.to_string())
        })),
    }
}

/// Writes what tar creates with these arguments.
pub(crate) fn pack(arguments: &[String]) -> Result<()> {
    // tar exits with 1 if a file has changed meanwhile.
    ensure!(matches!(tar(&["-c"], arguments)?, 0 | 1), "tar failed");
    Ok(())
}

/// Extracts standard input with these arguments of tar.
pub(crate) fn unpack(arguments: &[String]) -> Result<()> {
    ensure!(
        tar(&["-x", "--ignore-zeros"], arguments)? == 0,
        "tar failed"
    );
    nix::unistd::sync();
    Ok(())
}

fn tar(flags: &[&str], arguments: &[String]) -> Result<i32> {
    let mut tar = process::Command::new("tar");
    tar.current_dir("/").args(flags).args(arguments);
    tar.status()?.code().context("tar was killed")
}

fn serve_member_copy(config: &str) -> Result<String> {
    fs::write(COPY_CONFIG, config)?;
    let _ = as_root(&["systemctl", "stop", COPY_UNIT]);
    let arguments = format!(
        "--quiet --collect --unit={COPY_UNIT} -pType=notify -pRuntimeMaxSec=1h -pPrivateTmp=yes -pWorkingDirectory=/var/tmp \
         {} --force-new-cluster --data-dir=data --listen-peer-urls=unix://peer:0 \
         --listen-client-urls={COPY_URL} --advertise-client-urls={COPY_URL} --client-cert-auth --trusted-ca-file=/etc/etcd/pki/ca.crt \
         --cert-file=/etc/etcd/pki/server.crt --key-file=/etc/etcd/pki/server.key",
        layout::program("etcd")
    );
    let mut line = vec!["systemd-run", "-pExecStartPre=cp -a /var/lib/etcd/data ."];
    line.extend(arguments.split(' '));
    as_root(&line)
}

fn authorize(user: &str, key: &str) -> Result<()> {
    let directory = &format!("{}/.ssh", home_of(user)?);
    let file = &format!("{directory}/authorized_keys");
    if as_user(user, &["grep", "-qxF", "--", key, file], "").is_err() {
        as_user(user, &["mkdir", "-p", "-m700", directory], "")?;
        as_user(user, &["tee", "-a", file], &format!("\n{key}\n"))?;
        as_user(user, &["chmod", "600", file], "")?;
    }
    Ok(())
}

/// The results of a check of each item.
fn lines<T: Sync>(items: &[T], check: impl Fn(&T) -> Option<String> + Sync) -> String {
    let results = daemon::parallel::map(items, PARALLEL_CHECKS, check);
    String::from_iter(results.into_iter().flatten().map(|it| it + "\n"))
}

/// Runs a script in `sh`, whatever the user's shell is.
fn log_in(login: &Login, known_hosts: &str, script: &str) -> Result<String> {
    let (file, strict) = match login.checks_host_key {
        true => (known_hosts, "-oStrictHostKeyChecking=yes"),
        false => ("/dev/null", "-oStrictHostKeyChecking=no"),
    };
    let (file, port) = (
        format!("-oUserKnownHostsFile={file}"),
        login.port.to_string(),
    );
    let mut ssh = vec![
        "timeout",
        "30",
        "ssh",
        "-oBatchMode=yes",
        "-oConnectTimeout=10",
        &file,
        strict,
    ];
    ssh.extend(login.bastion.iter().flat_map(|it| ["-J", it]));
    ssh.extend(login.identities.iter().flat_map(|it| ["-i", it]));
    ssh.extend(["-l", &login.user, "-p", &port, "--", &login.address, "sh"]);
    as_user(BROKER, &ssh, script)
}

fn trust(name: &str, keys: &[String], login: Option<&Login>) -> Result<String> {
    let mut known = String::new();
    if fs::exists(KNOWN_HOSTS)? {
        known = as_user(BROKER, &["cat", KNOWN_HOSTS], "")?;
    }
    // A tenant may know its earlier keys.
    let others = known
        .lines()
        .filter(|it| it.split(' ').next() != Some(name) && !it.starts_with(SERIAL));
    let lines = others
        .map(|it| format!("{it}\n"))
        .chain(keys.iter().map(|it| format!("{name} {it}\n")));
    let (serial, lines) = (serial_of(&known) + 1, String::from_iter(lines));
    replace_known_hosts(&format!("{SERIAL}{serial}\n{lines}"), login)
}

/// `login` must succeed with the new file first.
fn replace_known_hosts(text: &str, login: Option<&Login>) -> Result<String> {
    let new = &format!("{KNOWN_HOSTS}.new");
    as_user(BROKER, &["tee", new], text)?;
    if let Some(login) = login {
        log_in(login, new, "")?;
    }
    as_root(&["sync", new])?;
    as_user(BROKER, &["mv", new, KNOWN_HOSTS], "")
}

/// Copies or moves a file, if it exists, to `PATH.old`, and keeps earlier ones.
fn keep_old(command: &[&str], path: &str) -> Result<String> {
    if !fs::exists(path)? {
        return Ok(String::new());
    }
    let old = &format!("{path}.old");
    as_root(&[command, &["--backup=numbered", path, old]].concat())
}

fn create_private(directory: &str, user: &str) -> Result<String> {
    as_root(&["install", "-d", "-m700", "-o", user, "-g", user, directory])
}

fn home_of(user: &str) -> Result<String> {
    let entry = as_root(&["getent", "passwd", "--", user])?;
    let home = entry.split(':').nth(5).map(str::to_owned);
    home.with_context(|| format!("the user {user} has no home directory"))
}

fn as_root(line: &[&str]) -> Result<String> {
    run::system(line, EDGE_TASK_SECONDS).map_err(anyhow::Error::msg)
}

/// Root would follow the links that a user puts into its own directories.
fn as_user(user: &str, line: &[&str], input: &str) -> Result<String> {
    let line = [&["runuser", "-u", user, "--"], line].concat();
    let command = Command {
        line: line.into_iter().map(str::to_owned).collect(),
        input: input.to_owned(),
        seconds: EDGE_TASK_SECONDS,
        ..Command::default()
    };
    let end = run::run(&command, || false);
    ensure!(end.status == Some(0), run::complaint(&end));
    Ok(end.stdout)
}
