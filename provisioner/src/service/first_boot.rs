//! The cloud-init data of new machines, and the wait for their first boot.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use broker::hosts::first_boot::{CloudConfig, FirstBoot};
use broker::hosts::provider::Host;
use config::cluster::Ssh;
use config::plans::Size;
use daemon::process::{self, Background, Outcome};
use nix::unistd::User;
use serde_json::json;

use super::ssh_config;
use crate::host::remote::{self, key};
use crate::model::plan::packages::PACKAGES;
use crate::model::untrusted;

const RETRY_AFTER: Duration = Duration::from_secs(2);
/// A host that has booted gets this long to say so, also if its turn comes after the deadline.
const SHORTEST_ATTEMPT: Duration = Duration::from_secs(30);
/// The exit status of ssh's own errors.
const SSH_FAILED: i32 = 255;
/// cloud-init 23.4 and later exit with this status after warnings.
const RECOVERABLE_ERRORS: i32 = 2;
const MAX_ERROR_BYTES: u64 = 1000;

/// Prepares machines for the broker's SSH key.
pub(crate) struct CloudInit {
    /// The operator's file for `ssh -F`.
    ssh_config: Option<PathBuf>,
    /// The broker's home directory, which root's commands for the pool must use too.
    home: PathBuf,
}

/// How the broker logs in to a host.
struct Login {
    user: String,
    key_file: PathBuf,
    public_key: String,
}

impl CloudInit {
    /// `state` is a directory that belongs to the broker's user, if it exists.
    pub(crate) fn new(ssh_config: Option<PathBuf>, state: &Path) -> Self {
        let owner = state.metadata().map(|metadata| metadata.uid().into());
        let user = User::from_uid(owner.unwrap_or_else(|_| nix::unistd::getuid()));
        Self {
            ssh_config,
            home: user.ok().flatten().map(|user| user.dir).unwrap_or_default(),
        }
    }

    /// The first key that ssh would offer, and can use without an agent.
    fn login(&self, ssh: &Ssh) -> Option<Login> {
        let (user, configured) = remote::default_login(ssh, self.ssh_config.as_deref());
        let expanded = configured.iter().map(|file| match file.strip_prefix("~/") {
            Some(relative) => self.home.join(relative),
            None => PathBuf::from(file),
        });
        let files = ssh
            .key
            .clone()
            .map_or_else(|| expanded.collect(), |file| vec![file]);
        let mut existing = files.into_iter().filter(|file| file.exists());
        existing.find_map(|key_file| {
            Some(Login {
                user: user.clone(),
                public_key: key::public_key(&key_file)?,
                key_file,
            })
        })
    }

    fn try_wait(&self, host: &Host, deadline: Instant, cancelled: &AtomicBool) -> Result<()> {
        let directory = tempfile::TempDir::with_prefix("gatehouse-")?;
        let config = ssh_config::write(
            directory.path(),
            [host].into_iter(),
            self.ssh_config.as_deref(),
        )?;
        let target = config::cluster::Host {
            name: host.id.clone(),
            address: host.address,
            size: Size::Small,
            ssh: Ssh {
                key: self.login(&host.ssh).map(|login| login.key_file),
                ..host.ssh.clone()
            },
        };
        let words = ["cloud-init", "status", "--wait"].map(str::to_owned);
        let is_cancelled = || cancelled.load(Ordering::Relaxed);
        loop {
            let errors = tempfile::tempfile()?;
            let mut command = remote::attached(&target, config.as_deref(), &words, false);
            command
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(errors.try_clone()?);
            let timeout = deadline
                .saturating_duration_since(Instant::now())
                .max(SHORTEST_ATTEMPT);
            let outcome = process::run(command, Background::Kill, timeout, is_cancelled);
            let status = match outcome.context("cannot run ssh")? {
                Outcome::Exited(status) => status.code().unwrap_or(SSH_FAILED),
                Outcome::TimedOut => bail!(
                    "cloud-init has not finished on {} in time: see /var/log/cloud-init-output.log there, and check its package mirror",
                    host.address
                ),
                Outcome::Stopped => SSH_FAILED,
            };
            if status != SSH_FAILED {
                if status != 0 && status != RECOVERABLE_ERRORS {
                    // A site without a mirror has the packages in its image. The preflight checks find whatever is missing.
                    tracing::warn!(host = host.id, status, "cloud-init reports an error");
                }
                return Ok(());
            }
            // Until cloud-init has run, sshd may be down, or have the image's own keys.
            ensure!(!is_cancelled(), "the wait for its first boot was cancelled");
            ensure!(
                Instant::now() < deadline,
                "{} has accepted no SSH login with its new host key in time ({}): check that its image runs cloud-init, and that the broker can reach it",
                host.address,
                first_bytes(errors)?
            );
            thread::sleep(RETRY_AFTER);
        }
    }
}

impl FirstBoot for CloudInit {
    fn cloud_config(&self, ssh: &Ssh) -> Result<Option<CloudConfig>, String> {
        let Some(login) = self.login(ssh) else {
            return Ok(None);
        };
        let (private, public) = key::generate("").map_err(|error| format!("{error:#}"))?;
        Ok(Some(CloudConfig {
            user_data: user_data(&login, &private, &public),
            host_key: public,
        }))
    }

    fn wait(&self, host: &Host, deadline: Instant, cancelled: &AtomicBool) -> Result<(), String> {
        self.try_wait(host, deadline, cancelled)
            .map_err(|error| format!("{error:#}"))
    }
}

/// The tenant will be root on the machine and can read this, so it has no secret but the machine's own key.
fn user_data(login: &Login, private_host_key: &str, public_host_key: &str) -> String {
    let packages = PACKAGES.iter().filter(|package| package.is_in_user_data);
    let document = json!({
        // The image's default user is not listed, and so is not created.
        "users": [{
            "name": login.user,
            "shell": "/bin/bash",
            "sudo": "ALL=(ALL) NOPASSWD:ALL",
            "ssh_authorized_keys": [format!("{} gatehouse-broker", login.public_key)],
        }],
        "disable_root": login.user != "root",
        "ssh_pwauth": false,
        "ssh_keys": {"ed25519_private": private_host_key, "ed25519_public": public_host_key},
        "manage_etc_hosts": "localhost",
        "packages": Vec::from_iter(packages.map(|package| package.name)),
    });
    format!("#cloud-config\n{document:#}\n")
}

fn first_bytes(mut file: File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(MAX_ERROR_BYTES).read_to_end(&mut bytes)?;
    Ok(untrusted::line(String::from_utf8_lossy(&bytes).trim()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use serde_json::Value;

    use super::*;

    #[test]
    fn user_data_has_the_brokers_public_key_a_new_host_key_and_no_other_secret() {
        let home = tempfile::tempdir().unwrap();
        let ssh_config = home.path().join("config");
        fs::write(&ssh_config, "IdentityFile ~/missing\nIdentityFile ~/key\n").unwrap();
        let cloud_init = CloudInit {
            ssh_config: Some(ssh_config),
            home: home.path().to_owned(),
        };
        let ssh = Ssh {
            user: Some("debian".to_owned()),
            ..Ssh::default()
        };
        assert_eq!(cloud_init.cloud_config(&ssh), Ok(None));

        let (private, public) = key::generate("").unwrap();
        fs::write(home.path().join("key"), &private).unwrap();
        fs::set_permissions(home.path().join("key"), fs::Permissions::from_mode(0o600)).unwrap();
        let [first, second] = [(); 2].map(|()| cloud_init.cloud_config(&ssh).unwrap().unwrap());
        assert_ne!(first.host_key, second.host_key);
        let document = first.user_data.strip_prefix("#cloud-config\n").unwrap();
        let document: Value = serde_json::from_str(document).unwrap();
        let user = &document["users"][0];
        assert_eq!(user["name"], "debian");
        assert_eq!(
            user["ssh_authorized_keys"],
            json!([format!("{public} gatehouse-broker")])
        );
        assert_eq!(document["ssh_keys"]["ed25519_public"], first.host_key);
        assert_ne!(document["ssh_keys"]["ed25519_private"], private);
        assert_eq!(first.user_data.matches("BEGIN").count(), 1);
        assert!(
            document["packages"]
                .as_array()
                .unwrap()
                .contains(&json!("e2fsprogs"))
        );
        assert!(!format!("{first:?}").contains("PRIVATE"));
    }
}
