//! What a drain deletes for good: pods that no controller replaces, and data in emptyDir volumes. Pure.

use super::replacements::MOST_NAMED;

/// A line for each pod: node, name, phase, the kind of its controller, and its emptyDir volumes.
pub(super) const PODS: &str = r#"-o=jsonpath={range .items[*]}{.spec.nodeName} {.metadata.namespace}/{.metadata.name} {.status.phase} {.metadata.ownerReferences[?(@.controller==true)].kind} {.spec.volumes[?(@.emptyDir)].name}{"\n"}{end}"#;

/// What draining a node interrupts. `pods` is the output for [`PODS`].
pub(super) fn of_drain(pods: Option<&str>, node: &str) -> String {
    let mut text = "its pods, which restart on other workers".to_owned();
    let Some(pods) = pods else {
        return text
            + ", and deletes any bare pods and emptyDir data (cannot list them: no API server \
                 responds)";
    };
    let (mut bare, mut with_data) = (Vec::new(), Vec::new());
    for line in pods.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [its_node, pod, phase, controller, volumes @ ..] = &words[..] else {
            continue;
        };
        if *its_node != node
            || *controller == "DaemonSet"
            || matches!(*phase, "Succeeded" | "Failed")
        {
            continue;
        }
        // Linkerd adds volumes for its proxy to every pod.
        let has_data = volumes
            .iter()
            .any(|it| !it.is_empty() && !it.starts_with("linkerd-"));
        if controller.is_empty() {
            bare.push(*pod);
        }
        if has_data && !pod.starts_with("linkerd/") {
            with_data.push(*pod);
        }
    }
    for (what, pods) in [("the bare pods", bare), ("the emptyDir data of", with_data)] {
        if !pods.is_empty() {
            text += &format!(", and deletes {what} {}", listed(&pods));
        }
    }
    text
}

fn listed(names: &[&str]) -> String {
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

    #[test]
    fn bare_pods_and_emptydir_data_on_the_node_are_named() {
        let pods = "w1 a/notebook Running  work\nw1 a/shell Running  \nw1 a/done Succeeded  work\nw2 a/elsewhere Running  work\n\
                    w1 a/cache-1 Running ReplicaSet linkerd-identity-end-entity tmp\nw1 a/agent-1 Running DaemonSet tmp\n\
                    w1 a/meshed-1 Running ReplicaSet linkerd-identity-end-entity\n";
        assert_eq!(
            of_drain(Some(pods), "w1"),
            "its pods, which restart on other workers, and deletes the bare pods a/notebook, a/shell, and deletes the emptyDir \
             data of a/notebook, a/cache-1"
        );
        assert!(!of_drain(Some(pods), "w3").contains("deletes"));
        assert!(of_drain(None, "w3").contains("no API server"));
    }

    #[test]
    fn a_long_list_is_counted() {
        let pods = "w1 a/b Running  \n".repeat(MOST_NAMED + 7);
        assert!(of_drain(Some(&pods), "w1").ends_with("a/b and 7 more"));
    }
}
