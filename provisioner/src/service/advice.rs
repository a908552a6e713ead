//! Rewrites the commands in a message for an ordered cluster, which has no `cluster.yaml`.

/// The commands that `provisioner fleet run` accepts.
pub(crate) const COMMANDS: [&str; 11] = [
    "status",
    "maintain",
    "plan",
    "verify",
    "kubeconfig",
    "credentials",
    "certs",
    "etcd",
    "backup",
    "restore",
    "lock",
];

/// Only the broker applies. The first match counts.
const APPLY: [(&str, &str); 7] = [
    ("run `provisioner apply` again", "let the broker retry"),
    (
        "run `provisioner apply`",
        "let the broker reconcile the cluster",
    ),
    ("`provisioner apply`", "the broker"),
    ("run: provisioner apply", "let the broker retry"),
    ("\n  to resume: provisioner apply", ""),
    (
        " (if it is gone for good, use `--abandon HOST` to remove it without a reset)",
        "",
    ),
    (
        "remove a dead master from the file and pass it to --abandon",
        "let the broker replace a dead one first",
    ),
];

/// `text`, with commands that work on the broker's machine.
pub(crate) fn for_ordered(cluster: &str, text: &str) -> String {
    let mut text = APPLY
        .iter()
        .fold(text.to_owned(), |text, (old, new)| text.replace(old, new));
    for command in COMMANDS {
        for start in ["`", ": ", "  "] {
            text = text.replace(
                &format!("{start}provisioner {command}"),
                &format!("{start}provisioner fleet run {cluster} {command}"),
            );
        }
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn advice_names_commands_that_work_for_an_ordered_cluster() {
        let text = "run `provisioner etcd defragment`, run `provisioner apply`, see `provisioner bundle list`";
        assert_eq!(
            super::for_ordered("shop", text),
            "run `provisioner fleet run shop etcd defragment`, let the broker reconcile the cluster, see `provisioner bundle list`"
        );
    }
}
