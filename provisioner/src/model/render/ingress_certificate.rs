//! The certificate with which a worker's ingress proves to routers that it belongs to the cluster.

use agent::component::{Authority, Certificate, Component, Trace};

use super::{empty, text};

/// The name that routers verify. The CA tells clusters apart.
pub(crate) const SERVER_NAME: &str = "ingress.gatehouse.internal";
/// Only root may enter it: the pod's user ID may be another user's on the host.
const PRIVATE: &str = "/var/lib/gatehouse-ingress";
/// The directory that the controller's pod mounts.
pub(super) const DIRECTORY: &str = "/var/lib/gatehouse-ingress/tls";
/// Where it mounts it.
pub(super) const CERTIFICATE_MOUNT: &str = "/etc/gatehouse-tls";
/// Certificate and key in one file there, so that one rename replaces both.
pub(super) const FILE: &str = "ingress.pem";
const STEM: &str = "/etc/kubernetes/pki/ingress";
const SCRIPT: &str = "/var/lib/gatehouse-ingress/tls/install.sh";

pub(crate) const NAME: &str = "ingress-certificate";

/// A command that prints something if the controller does not have the current certificate.
pub(crate) fn check() -> Vec<String> {
    let script = format!(
        "cat {STEM}.crt {STEM}.key | cmp -s - {DIRECTORY}/{FILE} || echo content\n\
         [ \"$(stat -c %u:%a {DIRECTORY}/{FILE})\" = 101:600 ] || echo permissions\n\
         {}",
        for_stale_mounts("echo")
    );
    vec!["sh".to_owned(), "-c".to_owned(), script]
}

/// A script that runs a command with the ID of each process that still mounts a deleted or renamed [`DIRECTORY`].
fn for_stale_mounts(command: &str) -> String {
    format!(
        "cd /proc\n\
         for mount in [0-9]*/root{CERTIFICATE_MOUNT}; do\n\
         [ \"$mount\" -ef {DIRECTORY} ] || ! grep -qs ' {CERTIFICATE_MOUNT} ' \"${{mount%%/*}}/mountinfo\" || {command} \"${{mount%%/*}}\" || :\n\
         done\n"
    )
}

pub(super) fn component() -> Component {
    let script = format!(
        "# Gives the ingress controller, which runs as user 101, its certificate and key.\n\
         set -eu\n\
         umask 077\n\
         chmod 0700 {PRIVATE}\n\
         cat {STEM}.crt {STEM}.key >{PRIVATE}/new\n\
         chown 101 {PRIVATE}/new\n\
         sync {PRIVATE}/new\n\
         mv {PRIVATE}/new {DIRECTORY}/{FILE}\n\
         sync {DIRECTORY}\n\
         # kubelet restarts such a container with the new directory.\n\
         {}",
        for_stale_mounts("kill -KILL")
    );
    Component {
        files: vec![text(SCRIPT, script)],
        certificates: vec![Certificate {
            stem: STEM.to_owned(),
            authority: Authority::Cluster,
            common_name: SERVER_NAME.to_owned(),
            organization: None,
            names: vec![SERVER_NAME.to_owned()],
            server: true,
            // The API server would accept a client certificate from this CA as a user.
            client: false,
            is_long_lived: false,
            owner: None,
        }],
        commands: vec![vec!["sh".to_owned(), SCRIPT.to_owned()]],
        // Not a `Trace::Folder`, which must not exist yet: on a worker that was skipped, kubelet has created it for the pod.
        leaves: vec![Trace::Undo(
            ["rm", "-rf", "--one-file-system", PRIVATE]
                .map(str::to_owned)
                .into(),
        )],
        ..empty(NAME)
    }
}
