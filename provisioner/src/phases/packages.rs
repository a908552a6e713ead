//! Installs the distribution's packages that a host lacks.
//!
//! A package that only a feature needs must not stop a run on a host whose mirror is unreachable. Its step therefore succeeds in any
//! case, and leaves a mark on the host. While that mark is fresh, the step is not planned again, and preflight warns instead.

use std::time::Duration;

use agent::layout::PACKAGES_TRIED;
use anyhow::{Result, bail};

use super::{Phase, record, transient_unit};
use crate::host::site::Site;
use crate::model::plan::action::Packages;
use crate::model::plan::packages::{self, Package};
use crate::model::plan::{Action, Plan, Seen, Step, View};
use crate::model::target::Remedy;

const UNIT: &str = "gatehouse-packages.service";
/// A new host may be installing its security updates.
const NEW_HOST_TIMEOUT: Duration = Duration::from_secs(900);
/// A tenant can make apt hang on its worker, and must not hold up a rollout with that.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(180);

/// `$0` is the mark, and the arguments are the packages.
///
/// A new cloud host often runs apt by itself. apt waits for dpkg's lock, but not for that of its lists, so both commands are
/// repeated. `--reinstall` restores a program that was deleted, and needrestart must not restart a running cluster's units.
const SCRIPT: &str = r#"export NEEDRESTART_SUSPEND=1
trap 'touch "$0"' EXIT
apt='apt-get -qq -y -o DPkg::Lock::Timeout=240 -o Acquire::Retries=1 -o Acquire::http::Timeout=15'
for pause in 2 10 0; do
    [ -z "$(ls /var/lib/dpkg/updates)" ] || dpkg --configure -a
    $apt update
    $apt install --reinstall --no-remove --no-install-recommends "$@" && exit
    sleep $pause
done
exit 1"#;

pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let steps = view.hosts.iter().filter_map(|seen| step(phase, view, seen));
    plan.steps.extend(steps);
    for seen in &view.hosts {
        plan.components(phase, view, seen);
    }
}

fn step(phase: Phase, view: &View<'_>, seen: &Seen<'_>) -> Option<Step> {
    let installation = packages::installation(view, seen)?;
    let names = Vec::from_iter(installation.packages.iter().map(|it| it.name));
    let what = format!("install {} with apt", names.join(", "));
    let reason = |it: &&Package| format!("the host needs {} for {}", it.name, it.purpose);
    let timeout = match record::is_member(view, &seen.host.name) {
        true => MEMBER_TIMEOUT,
        false => NEW_HOST_TIMEOUT,
    };
    let action = Action::Install(Packages {
        names,
        is_required: installation.is_required,
        timeout,
    });
    Some(Step {
        reasons: installation.packages.iter().map(reason).collect(),
        ..Step::new(phase, &seen.host.name, what, "", action)
    })
}

/// Runs [`Action::Install`].
pub(crate) fn run(site: &Site<'_>, host: &str, packages: &Packages) -> Result<()> {
    let words = ["sh", "-c", SCRIPT, PACKAGES_TRIED].into_iter();
    let command = Vec::from_iter(
        words
            .chain(packages.names.iter().copied())
            .map(str::to_owned),
    );
    let Err(log) = transient_unit::run(site, host, UNIT, &command, packages.timeout.as_secs())?
    else {
        return Ok(());
    };
    let failure = format!("apt cannot install {}", packages.names.join(", "));
    if packages.is_required {
        let command = packages::install_command(&packages.names);
        let retry = site.advise(Remedy::Retry);
        bail!("{failure}: make `{command}` succeed on that host, and then {retry}{log}");
    }
    // The script cannot leave the mark if it is killed.
    site.run(host, &["touch", PACKAGES_TRIED], "")?;
    site.environment
        .notice(&format!("warning: {host}: {failure}{log}"));
    Ok(())
}
