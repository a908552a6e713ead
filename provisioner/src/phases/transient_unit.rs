//! Runs a package manager in a systemd unit of its own, so that a lost connection does not interrupt it.

use anyhow::Result;

use crate::host::site::Site;
use crate::model::untrusted;

/// Waits until an earlier command in that unit has ended, and then runs this one, unless it is empty. If the command fails or takes
/// longer than `seconds`, the inner error is the end of its output, quoted for a message.
pub(super) fn run(
    site: &Site<'_>,
    host: &str,
    unit: &str,
    command: &[String],
    seconds: u64,
) -> Result<Result<(), String>> {
    let is_idle = ["sh", "-c", r#"! systemctl is-active --quiet "$0""#, unit];
    let what = format!("an earlier command in {unit} to finish");
    site.wait(host, &what, is_idle.map(str::to_owned).into(), seconds)?;
    if command.is_empty() {
        return Ok(Ok(()));
    }
    let options = format!(
        "systemd-run --quiet --wait --collect --unit={unit} --description={unit} --property=RuntimeMaxSec={seconds} --setenv=DEBIAN_FRONTEND=noninteractive --"
    );
    // systemd would expand variables.
    let command = command.iter().map(|it| it.replace('$', "$$"));
    let line = options.split(' ').map(str::to_owned).chain(command);
    let end = site.try_run(host, line.collect(), "", seconds + 120)?;
    if end.status == Some(0) {
        return Ok(Ok(()));
    }
    let journal = ["journalctl", "--output=cat", "--lines=15", "--unit", unit];
    let log = site.run(host, &journal, "").unwrap_or_default();
    Ok(Err(untrusted::quoted(&(log + &end.stderr))))
}
