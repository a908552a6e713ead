//! OpenSSH's server from Debian's package. It needs no user and no file on the machine.

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::cluster::parts;
use crate::hosts::namespace::Namespace;
use crate::process::Process;
use crate::tool::Tool;
use crate::{folder, wait};

/// Without root, sshd needs no privilege separation user. Its only account is in a private `/etc/passwd`.
const LAUNCH: &str = r#"mount --bind passwd /etc/passwd && exec unshare --map-user=1000 --map-group=1000 "$0" -D -e -f "$PWD/config""#;

/// A running server.
#[derive(Debug)]
pub struct Sshd {
    directory: PathBuf,
    _process: Process,
}

impl Sshd {
    /// Starts it, with its files in the subdirectory `sshd`.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(address: SocketAddr, namespace: &Namespace, parent: &Path) -> Result<Self> {
        let directory = parent.join("sshd");
        std::fs::create_dir(&directory)?;
        for key in ["host", "client"] {
            let keygen = Tool::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", key]);
            keygen.folder(&directory).succeed()?;
        }
        Self::launch(address, namespace, directory)
    }

    /// Starts it with the host key and the authorized key of a cloud-config document, as a machine's first boot does.
    ///
    /// # Errors
    /// If the document lacks them, or it does not start.
    pub fn start_from_user_data(
        address: SocketAddr,
        namespace: &Namespace,
        parent: &Path,
        user_data: &str,
    ) -> Result<Self> {
        let document = user_data
            .strip_prefix("#cloud-config\n")
            .context("this is no cloud-config")?;
        let document: serde_json::Value = serde_json::from_str(document)?;
        let directory = parent.join("sshd");
        std::fs::create_dir(&directory)?;
        for (name, pointer) in [
            ("host", "/ssh_keys/ed25519_private"),
            ("host.pub", "/ssh_keys/ed25519_public"),
            ("client.pub", "/users/0/ssh_authorized_keys/0"),
        ] {
            let text = document.pointer(pointer).and_then(|value| value.as_str());
            let path = directory.join(name);
            std::fs::write(
                &path,
                text.with_context(|| format!("the user data lacks {pointer}"))?,
            )?;
            std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
        }
        Self::launch(address, namespace, directory)
    }

    fn launch(address: SocketAddr, namespace: &Namespace, directory: PathBuf) -> Result<Self> {
        let home = directory.display();
        let host_key = std::fs::read_to_string(directory.join("host.pub"))?;
        for (name, text) in [
            ("passwd", format!("tenant:x:1000:1000::{home}:/bin/sh\n")),
            ("known_hosts", format!("* {host_key}")),
            (
                "config",
                format!(
                    "ListenAddress {address}\nHostKey {home}/host\nAuthorizedKeysFile client.pub\nStrictModes no\nPidFile none\n"
                ),
            ),
        ] {
            folder::write(&directory.join(name), text)?;
        }
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "sh", "-c", LAUNCH])
            .arg(parts::downloaded("openssh-server/usr/sbin/sshd")?)
            .current_dir(&directory);
        let process = Process::start("sshd", command, Some(namespace), &directory)?;
        wait::until_true("sshd", || process.log().contains("Server listening"))
            .with_context(|| process.log())?;
        Ok(Self {
            directory,
            _process: process,
        })
    }

    /// The `ssh` command that logs in at `address`, which leads to this server.
    #[must_use]
    pub fn ssh(&self, address: SocketAddr) -> Vec<String> {
        let home = self.directory.display();
        vec![
            "ssh".into(),
            "-F/dev/null".into(),
            "-oBatchMode=yes".into(),
            "-oIdentitiesOnly=yes".into(),
            format!("-i{home}/client"),
            format!("-oUserKnownHostsFile={home}/known_hosts"),
            format!("-p{}", address.port()),
            format!("tenant@{}", address.ip()),
        ]
    }
}
