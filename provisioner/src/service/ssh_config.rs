//! An SSH configuration that trusts the host keys which the provider has reported.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use broker::hosts::provider::Host;

/// Writes it into `directory`, and returns the file for `ssh -F`. Everything else comes from the operator's configuration.
pub(super) fn write<'a>(
    directory: &Path,
    hosts: impl Iterator<Item = &'a Host>,
    operators: Option<&Path>,
) -> io::Result<Option<PathBuf>> {
    let (file, known_hosts) = (directory.join("ssh_config"), directory.join("known_hosts"));
    let (mut config, mut keys) = (String::new(), String::new());
    for host in hosts {
        let Some(key) = &host.host_key else { continue };
        let address = host.ssh.address_or(host.address);
        // With an alias, ssh looks the key up under that name, whatever the port and `HostName` are.
        let _ = write!(
            config,
            "Host {address}\n  HostKeyAlias {address}\n  UserKnownHostsFile {}\n  GlobalKnownHostsFile /dev/null\n  CheckHostIP no\n  UpdateHostKeys no\n",
            quoted(&known_hosts)
        );
        let _ = writeln!(keys, "{address} {key}");
    }
    if keys.is_empty() {
        return Ok(operators.map(Path::to_owned));
    }
    let included = operators.map_or_else(|| "~/.ssh/config /etc/ssh/ssh_config".to_owned(), quoted);
    fs::write(&known_hosts, keys)?;
    fs::write(&file, format!("{config}Host *\n  Include {included}\n"))?;
    Ok(Some(file))
}

fn quoted(path: &Path) -> String {
    format!(
        "\"{}\"",
        path.to_string_lossy()
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
    )
}
