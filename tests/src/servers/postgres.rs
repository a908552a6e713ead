//! PostgreSQL from Debian's packages, with TLS and without passwords.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::ca::Leaf;
use crate::cluster::parts;
use crate::hosts::namespace::Namespace;
use crate::process::Process;
use crate::tool::Tool;
use crate::{folder, wait};

/// PostgreSQL does not run as root, and needs a user that exists on every machine.
const AS_USER: [&str; 2] = ["--map-user=nobody", "--map-group=nogroup"];

/// The path of one of its programs, such as `psql`.
///
/// # Errors
/// If it is not downloaded.
pub fn program(name: &str) -> Result<String> {
    let root = parts::downloaded("postgres-15")?;
    Ok(format!(
        "{}/usr/lib/postgresql/15/bin/{name}",
        root.display()
    ))
}

/// Starts a server whose `cluster_name` is `name`, with its data in that subdirectory.
///
/// # Errors
/// If it does not start.
pub fn start(
    name: &str,
    address: SocketAddr,
    leaf: &Leaf,
    namespace: Option<&Namespace>,
    directory: &Path,
) -> Result<Process> {
    let data = directory.join(name);
    Tool::new("unshare")
        .args(AS_USER)
        .args([
            &program("initdb")?,
            "--no-sync",
            "--no-locale",
            "--username=postgres",
        ])
        .args([&data])
        .succeed()?;
    leaf.write(&data, "server")?;
    fs::set_permissions(data.join("server.key"), Permissions::from_mode(0o600))?;
    folder::write(&data.join("pg_hba.conf"), "hostssl all all all trust\n")?;
    let mut command = Command::new("unshare");
    command
        .args(AS_USER)
        .arg(program("postgres")?)
        .arg("-D")
        .arg(&data);
    command.args(["-l", "-k", "", "-h", &address.ip().to_string()]);
    command.args(["-p", &address.port().to_string()]);
    command.args(["-c", "jit=off", "-c", &format!("cluster_name={name}")]);
    let process = Process::start(name, command, namespace, directory)?;
    wait::until_true("PostgreSQL", || process.log().contains("ready to accept"))
        .with_context(|| process.log())?;
    Ok(process)
}
