//! The storage controller of a worker.

use agent::component::{Authority, Certificate, Component, Shared, Trace};
use agent::layout;
use agent::storage::volume::{IDENTITY, KUBECONFIG, ROOT};
use config::cluster::Host;
use config::ports::VOLUME_EXPORT;

use super::unit::{self, CommandLine};
use super::{Context, at, client, empty, item, kubeconfig, shared, unit_file};

/// The group of all controllers. Each is the user `GROUP:NODE`.
pub(super) const GROUP: &str = "gatehouse:storage";
const UNIT: &str = "gatehouse-storage.service";

pub(super) fn certificate(host: &Host) -> Certificate {
    let user = format!("{GROUP}:{}", host.name);
    Certificate {
        names: vec![host.address.to_string()],
        server: true,
        ..client(IDENTITY, Authority::Cluster, &user, Some(GROUP))
    }
}

pub(super) fn component(context: &Context<'_>) -> Component {
    let host = context.host;
    let user = certificate(host).common_name;
    let mut command = CommandLine::new(context.stack, context.stack.agent())
        .word("storage-controller")
        .flag("node", &host.name);
    if context.spec.backup.is_some() {
        command = command.flag("listen", at(host.address, VOLUME_EXPORT));
    }
    // kubelet must see its mounts, so it gets no mount namespace. A resize or a thaw in progress outlives it.
    let mut own = vec![
        "KillMode=process",
        "NoNewPrivileges=yes",
        "RuntimeDirectory=gatehouse-storage",
        "RuntimeDirectoryPreserve=restart",
        super::OUTLIVES_PODS,
    ];
    let unmount = format!(
        "ExecStopPost=-{} storage-shutdown",
        layout::program(context.stack.agent())
    );
    if context.stack.release.is_current() {
        command = command.flag("backup-quota", context.spec.volume_backups.quota);
        own.push(&unmount);
    }
    Component {
        files: vec![
            item(context.stack.agent()),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            kubeconfig::file(KUBECONFIG, &user, IDENTITY),
            unit_file(
                UNIT,
                unit::service("Persistent volumes of this worker", "", &command, &[&own]),
            ),
        ],
        certificates: vec![certificate(host)],
        unit: Some(UNIT),
        ready: Some(unit::active(UNIT)),
        leaves: vec![Trace::Folder(ROOT.to_owned())],
        ..empty("storage")
    }
}
