//! Installs the distribution's security updates, which is what a host's maintenance does without `maintenance.command`.
//!
//! They restart nothing of Gatehouse's, so a host keeps serving meanwhile. Only its reboot needs a drain.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

use super::{Phase, transient_unit};
use crate::host::site::Site;
use crate::model::plan::{Action, Plan, Step, View};

/// The unit in which a host's maintenance runs its command.
pub(super) const UNIT: &str = "gatehouse-maintenance.service";

/// unattended-upgrade knows which sources of Debian and Ubuntu have security updates, and follows the host's own settings.
///
/// apt only warns of a mirror that it cannot reach, unless it has `--error-on`. The updates of the other mirrors are installed all
/// the same. The distribution's own timer may hold apt's locks, so both commands are repeated. needrestart must not restart a running
/// cluster's units.
const SCRIPT: &str = r#"export NEEDRESTART_SUSPEND=1
fail() { echo "$1" >&2; exit 1; }
retry() { for pause in 5 20; do "$@" && return; sleep $pause; done; "$@"; }
command -v apt-get >/dev/null || fail 'the host has no apt: set `maintenance.command`'
apt='apt-get -qq -y -o DPkg::Lock::Timeout=240 -o Acquire::Retries=1 -o Acquire::http::Timeout=15'
retry $apt --error-on=any update
stale=$?
command -v unattended-upgrade >/dev/null || $apt install --no-remove --no-install-recommends unattended-upgrades || exit
retry unattended-upgrade || fail 'unattended-upgrade failed: see /var/log/unattended-upgrades'
[ $stale = 0 ] || fail 'apt cannot read a mirror: make `apt-get update` succeed'
[ -n "$(apt-get indextargets)" ] || fail 'apt has no source of packages: add a mirror'"#;

/// Prints the packages that are only partly installed.
pub(crate) const AUDIT: [&str; 2] = ["dpkg", "--audit"];

/// The command that installs them.
pub(crate) fn command() -> Vec<String> {
    ["sh", "-c", SCRIPT].map(str::to_owned).into()
}

/// One step for each of these hosts, or for all if none is named. It is empty if the file has a command of its own.
pub(crate) fn plan(view: &View<'_>, only: &BTreeSet<String>) -> Plan {
    let names = view.hosts.iter().map(|it| &it.host.name);
    let names = names.filter(|it| {
        view.spec.maintenance.command.is_empty() && (only.is_empty() || only.contains(*it))
    });
    let (what, reason) = (
        "install security updates",
        "`maintenance.command` is not set",
    );
    let step =
        |name: &String| Step::new(Phase::Maintenance, name, what, reason, Action::Patch).alone();
    Plan {
        steps: names.map(step).collect(),
        ..Plan::default()
    }
}

/// Runs [`Action::Patch`].
pub(crate) fn run(site: &Site<'_>, host: &str) -> Result<()> {
    let seconds = site.spec.maintenance.timeout.as_secs().max(1);
    if let Err(log) = transient_unit::run(site, host, UNIT, &command(), seconds)? {
        bail!("the security updates failed, or exceeded `maintenance.timeout` ({seconds} s){log}");
    }
    Ok(())
}

/// Whether a host may reboot after its updates have failed. With a partly installed package, it might not start again.
pub(crate) fn may_reboot(site: &Site<'_>, host: &str) -> bool {
    site.run(host, &AUDIT, "")
        .is_ok_and(|it| it.trim().is_empty())
}
