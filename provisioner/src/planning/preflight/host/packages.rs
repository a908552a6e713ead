//! The packages that a host lacks, and that the plan does not install.

use super::Host;
use crate::model::plan::Action;
use crate::model::plan::packages::{self, Need};

pub(super) fn check(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    let missing = packages::missing(host.view, host.seen);
    let names = Vec::from_iter(missing.iter().map(|(package, _)| package.name));
    let is_planned = host
        .steps
        .iter()
        .any(|it| matches!(it.action, Action::Install(_)));
    if missing.is_empty() || is_planned {
        return;
    }
    let is_fatal = missing.iter().any(|(_, need)| match need {
        Need::None | Need::Feature => false,
        Need::Install(component) => host.installs(component),
        // The file may switch a running kube-proxy to the mode that needs it.
        Need::ProxyBackend(component) => host.installs(component) || host.starts("kube-proxy"),
    });
    let purposes = missing
        .iter()
        .map(|(package, _)| format!("{} (for {})", package.name, package.purpose));
    let purposes = Vec::from_iter(purposes).join(", ");
    let command = packages::install_command(&names);
    let remedy = match (
        super::system::is_debian(host),
        packages::has_mirror(host.seen),
    ) {
        (false, _) => format!("install the equivalent of Debian's {}", names.join(", ")),
        (true, false) => format!("give apt a source, and run `{command}`"),
        (true, true) => format!("run `{command}` there"),
    };
    wrong(is_fatal, format!("it lacks {purposes}: {remedy}"));
}
