//! Waiting for the pods of a workload.

use anyhow::Result;

use crate::render::admin::kubectl;
use crate::site::Site;

/// How long a rollout is waited for before it is checked whether it can finish at all, and how long after that.
const PERIODS_SECONDS: [u64; 2] = [30, 150];

/// Waits until the pods of a workload are those that it asks for, and ready. `namespace` is a flag: `--namespace=linkerd`.
///
/// # Errors
/// If they are not in time, with what the cluster says of it.
pub(crate) fn wait(site: &Site<'_>, workload: &str, namespace: &str) -> Result<()> {
    let master = site.kube().master()?;
    let line = kubectl(&["rollout", "status", workload, namespace, "--timeout=4s"]);
    let what = format!("{workload} to be ready");
    let mut result = Ok(());
    for seconds in PERIODS_SECONDS {
        result = site.wait(&master, &what, line.clone(), seconds);
        if result.is_ok() {
            break;
        }
        site.environment.cancel.check()?;
        if lacks_a_worker(site, workload, namespace).unwrap_or(false) {
            let warning =
                "runs with fewer replicas until a cordoned or tainted worker is schedulable again";
            site.say(&master, &format!("{workload} {warning}"));
            return Ok(());
        }
    }
    result.map_err(|error| match last_warning(site, namespace) {
        Some(warning) => error.context(warning),
        None => error,
    })
}

/// Whether a Deployment serves, and only waits for a worker that is down or closed to pods: its replicas must not share one.
fn lacks_a_worker(site: &Site<'_>, workload: &str, namespace: &str) -> Result<bool> {
    const UNSCHEDULED: &str =
        r#"{range .items[*]}{.metadata.name} {.status.conditions[*].reason}{"\n"}{end}"#;
    const NODES: &str = r#"{range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}"#;
    const PODS: &str = r#"{range .items[*]}{.metadata.name} {.spec.nodeName} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}"#;
    let get = |what: &str, path: &str| {
        site.kube().run(
            &["get", what, namespace, &format!("-o=jsonpath={path}")],
            "",
        )
    };
    let name = workload.rsplit('/').next().unwrap_or(workload);
    let is_waiting = |pod: &str| pod.starts_with(name) && pod.ends_with(" Unschedulable");
    Ok(get("nodes", "{.items[*].spec.taints[*].effect}")?
        .split(' ')
        .any(|it| it == "NoSchedule")
        && !get(workload, "{.status.availableReplicas}")?.is_empty()
        && (get("pods", UNSCHEDULED)?.lines().any(is_waiting)
            || is_stranded(name, &get("nodes", NODES)?, &get("pods", PODS)?)))
}

/// Whether a workload has unready pods, and all are on nodes that are down. Kubernetes evicts those only after five minutes.
fn is_stranded(name: &str, nodes: &str, pods: &str) -> bool {
    let is_unready = |line: &&str| !line.ends_with(" True");
    let down = Vec::from_iter(
        nodes
            .lines()
            .filter(is_unready)
            .map(|it| it.split(' ').next()),
    );
    let mut unready = pods
        .lines()
        .filter(is_unready)
        .filter(|it| it.starts_with(name))
        .peekable();
    unready.peek().is_some() && unready.all(|it| down.contains(&it.split(' ').nth(1)))
}

/// Why pods do not start is said nowhere else: `FailedMount: secret "x" not found`.
fn last_warning(site: &Site<'_>, namespace: &str) -> Option<String> {
    let line = [
        "get",
        "events",
        namespace,
        "--field-selector=type=Warning",
        "--sort-by=.lastTimestamp",
        "-o",
        r#"jsonpath={range .items[*]}{.reason}: {.message}{"\n"}{end}"#,
    ];
    let events = site.kube().run(&line, "").ok()?;
    events.lines().last().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_pods_on_a_dead_worker_are_excused() {
        let is_stranded = |pods| super::is_stranded("dns", "w1 Unknown\nw2 True\n", pods);
        assert!(is_stranded(
            "dns-a w1 False\ndns-b w2 True\nother w2 False\n"
        ));
        assert!(!is_stranded("dns-a w1 False\ndns-b w2 False\n"));
        assert!(!is_stranded("dns-b w2 True\n"));
    }
}
