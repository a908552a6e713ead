//! What a drain deletes for good: pods that no controller replaces, and data in emptyDir volumes. Pure.

use crate::model::kube::Pod;

/// How many pods a message names.
const MOST_NAMED: usize = 20;

/// What draining a node interrupts.
pub(super) fn of_drain(pods: Option<&[Pod]>, node: &str) -> String {
    let mut text = "its pods, which restart on other workers".to_owned();
    let Some(pods) = pods else {
        return text
            + ", and deletes any bare pods and emptyDir data (cannot list them: no API server \
                 responds)";
    };
    let (mut bare, mut with_data) = (Vec::new(), Vec::new());
    for pod in pods {
        if pod.node != node || pod.controller_kind == "DaemonSet" || pod.is_finished {
            continue;
        }
        // Linkerd adds volumes for its proxy to every pod.
        let has_data = pod.empty_dirs.iter().any(|it| !it.starts_with("linkerd-"));
        if pod.controller_kind.is_empty() {
            bare.push(pod.full_name());
        }
        if has_data && pod.namespace != "linkerd" {
            with_data.push(pod.full_name());
        }
    }
    for (what, pods) in [("the bare pods", bare), ("the emptyDir data of", with_data)] {
        if !pods.is_empty() {
            text += &format!(", and deletes {what} {}", listed(&pods));
        }
    }
    text
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(MOST_NAMED) {
        Some((named, rest)) if !rest.is_empty() => {
            format!("{} and {} more", named.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line has the node, the name, the phase, the controller's kind and the emptyDir volumes.
    fn parse(text: &str) -> Vec<Pod> {
        let pod = |line: &str| {
            let mut words = line.split([' ', '/']).map(str::to_owned);
            Some(Pod {
                node: words.next()?,
                namespace: words.next()?,
                name: words.next()?,
                is_finished: words.next()? != "Running",
                controller_kind: words.next()?,
                empty_dirs: words.filter(|it| !it.is_empty()).collect(),
                ..Pod::default()
            })
        };
        text.lines().filter_map(pod).collect()
    }

    #[test]
    fn bare_pods_and_emptydir_data_on_the_node_are_named() {
        let pods = "w1 a/notebook Running  work\nw1 a/shell Running  \nw1 a/done Succeeded  work\nw2 a/elsewhere Running  work\n\
                    w1 a/cache-1 Running ReplicaSet linkerd-identity-end-entity tmp\nw1 a/agent-1 Running DaemonSet tmp\n\
                    w1 a/meshed-1 Running ReplicaSet linkerd-identity-end-entity\n";
        assert_eq!(
            of_drain(Some(&parse(pods)), "w1"),
            "its pods, which restart on other workers, and deletes the bare pods a/notebook, a/shell, and deletes the emptyDir \
             data of a/notebook, a/cache-1"
        );
        assert!(!of_drain(Some(&parse(pods)), "w3").contains("deletes"));
        assert!(of_drain(None, "w3").contains("no API server"));
    }

    #[test]
    fn a_long_list_is_counted() {
        let pods = "w1 a/b Running  \n".repeat(MOST_NAMED + 7);
        assert!(of_drain(Some(&parse(&pods)), "w1").ends_with("a/b and 7 more"));
    }
}
