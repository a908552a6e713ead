//! What keeps the masters' list of hosts from being acted on.

use super::Problem;
use crate::model::plan::View;
use crate::model::problem::Code;
use crate::model::target::Remedy;
use crate::phases::record;

pub(crate) fn problems(view: &View<'_>) -> Vec<Problem> {
    let leaving = view.leaving.iter();
    let unconfirmed =
        leaving.filter(|it| view.confirmed(it).is_none() && !view.abandoned.contains(&it.name));
    let mut problems: Vec<Problem> =
        unconfirmed
            .map(|it| {
                Code::HostList.at(view.target.file(), true, format!(
                "the masters list a {} {:.63} at {}, which is neither in this file nor in one \
                 that was applied from this machine. To drain and reset it, pass the file that \
                 had it with `--previous FILE`; to remove it without connecting to it, use \
                 `--abandon HOST`",
                it.role.as_str(),
                it.name,
                it.address
            ))
            })
            .collect();
    problems.extend(record::damaged(view).map(|(host, path)| Code::HostList.at(host, true, format!(
            "{path} cannot be read, so the cluster's hosts and version are unknown. If {} matches what is installed, \
             delete that file and {}", view.target.file(), view.target.advise(Remedy::Apply)
        ))));
    problems
}
