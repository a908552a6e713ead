//! What keeps a running cluster from the versions that the file and the bundle say.

use super::Problem;
use crate::phases::{etcd, record};
use crate::plan::View;
use crate::stack::steps;

/// Since this minor release control groups of version 1 are a thing of the past for Kubernetes.
const WITHOUT_CGROUP_V1: u16 = 35;

pub(super) fn problems(view: &View<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut wrong = |host: &str, fatal: bool, what: String| {
        problems.push(Problem {
            host: host.to_owned(),
            what,
            fatal,
        });
    };
    let wanted = view.spec.version;
    let reached = record::reached(view);
    if let Some(reason) = reached.and_then(|it| steps::kubernetes(it, wanted.minor)) {
        wrong(
            "cluster.yaml",
            true,
            format!("`version` is {wanted}: {reason}"),
        );
    }
    for seen in &view.hosts {
        let host = &seen.host.name;
        let change = etcd::version(seen.facts).zip(view.stack.versions.get("etcd"));
        if let Some(reason) = change.and_then(|(from, to)| steps::etcd(&from, to)) {
            wrong(host, true, format!("its etcd: {reason}"));
        }
        let is_old = seen.role.is_worker() && seen.facts.machine.cgroups == 1;
        if is_old && wanted.minor >= WITHOUT_CGROUP_V1 && !view.spec.allow_cgroup_v1 {
            wrong(
                host,
                true,
                format!(
                    "it has control groups of version 1, for which Kubernetes {wanted} is no longer made: boot it with version 2 \
                     (systemd.unified_cgroup_hierarchy=1), or say `allow_cgroup_v1: true`"
                ),
            );
        }
    }
    problems
}
