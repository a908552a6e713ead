//! Repeats a check as the user of the broker's unit: root can read files that the broker cannot.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use daemon::output;

/// Replaces this process with `serve --check` as that user, if root is checking the unit's own configuration file.
pub(super) fn switch(config: &Path) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let config = std::path::absolute(config)?;
    let shown = Command::new("systemctl")
        .args([
            "show",
            "--property=ExecStart,User,Group,SupplementaryGroups",
            "gatehouse-broker.service",
        ])
        .output();
    let shown = shown.map(|it| it.stdout).unwrap_or_default();
    let shown = String::from_utf8_lossy(&shown);
    let Some(options) = runuser_options(&shown, &config) else {
        return Ok(());
    };
    output::complain(&format!(
        "checking as {}, the user of gatehouse-broker.service\n",
        options[1]
    ));
    let error = Command::new("/usr/sbin/runuser")
        .args(options)
        .arg("--")
        .arg(std::env::current_exe()?)
        .args(["serve", "--check", "--config"])
        .arg(config)
        .env_remove("SSH_AUTH_SOCK")
        .current_dir("/")
        .exec();
    Err(error).context("cannot start runuser: run the check as that user")
}

/// `shown` is the output of `systemctl show`.
fn runuser_options<'a>(shown: &'a str, config: &Path) -> Option<Vec<&'a str>> {
    let words = |key: &'static str| {
        shown
            .lines()
            .filter_map(move |it| it.strip_prefix(key))
            .flat_map(str::split_whitespace)
    };
    words("ExecStart=").find(|it| Path::new(it) == config)?;
    let user = words("User=").find(|it| !["root", "0"].contains(it))?;
    let mut options = vec!["-u", user];
    if words("SupplementaryGroups=").next().is_some() {
        options.extend(["-g", words("Group=").next().unwrap_or(user)]);
        options.extend(words("SupplementaryGroups=").flat_map(|it| ["-G", it]));
    }
    Some(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_units_own_file_is_checked_as_its_user() {
        let options = |more: &str, config: &str| {
            let shown =
                format!("ExecStart={{ argv[]=provisioner serve --config /a.yaml ; }}\n{more}");
            runuser_options(&shown, config.as_ref()).map(|it| it.join(" "))
        };
        assert_eq!(options("User=u\nGroup=g", "/a.yaml").unwrap(), "-u u");
        assert_eq!(
            options("User=u\nGroup=g\nSupplementaryGroups=s", "/a.yaml").unwrap(),
            "-u u -g g -G s"
        );
        assert_eq!(options("User=u", "/b.yaml"), None);
        assert_eq!(options("User=root", "/a.yaml"), None);
    }
}
