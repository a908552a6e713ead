//! How a worker reaches the masters: through balancers on its own loopback, which follow one file. When a master comes or
//! goes, nothing on a worker is restarted.

use agent::component::{Authority, Component, File, Shared};
use config::ports::{API_SERVER, ETCD_CLIENT};

use super::unit::{self, CommandLine};
use super::{Context, api_answers, at, authority, empty, item, live, shared, unit_file};

/// The component of the balancer to the API servers.
pub(crate) const NAME: &str = "masters";

/// Its unit.
pub(crate) const UNIT: &str = "gatehouse-masters.service";

/// The API servers, one a line.
const API_SERVERS: &str = "/etc/gatehouse/api-servers";

/// etcd's members, one a line.
const MEMBERS: &str = "/etc/gatehouse/etcd-members";

/// Nothing on the host belongs to it, so it needs no user that lasts.
const OWN: &[&str] = &[
    "Type=notify",
    "DynamicUser=yes",
    "LimitNOFILE=65536",
    "MemoryMax=256M",
    super::OUTLIVES_PODS,
];

/// The API servers, for everything on the worker.
pub(super) fn api_servers(context: &Context<'_>) -> Component {
    // As a credential, since /etc/kubernetes may be closed to other users.
    let ca = format!("LoadCredential=ca.crt:{}", authority(Authority::Cluster));
    let command = CommandLine::new(context.stack, context.stack.agent())
        .word("balance")
        .flag("listen", format!("127.0.0.1:{API_SERVER}"))
        .flag("masters", API_SERVERS)
        .flag("ca", "/run/credentials/gatehouse-masters.service/ca.crt");
    Component {
        files: vec![
            item(context.stack.agent()),
            file(context, API_SERVERS, API_SERVER),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            unit_file(
                UNIT,
                unit::service(
                    "The way to the cluster's API servers",
                    "",
                    &command,
                    &[OWN, &[&ca], unit::CONFINED],
                ),
            ),
        ],
        unit: Some(UNIT),
        ready: Some(api_answers()),
        interrupts: Some("this worker's connections to the masters"),
        ..empty(NAME)
    }
}

/// etcd, for flannel. Its members show no health to who has no certificate: they are told by connecting.
pub(super) fn etcd(context: &Context<'_>) -> Component {
    let command = CommandLine::new(context.stack, context.stack.agent())
        .word("balance")
        .flag("listen", format!("127.0.0.1:{ETCD_CLIENT}"))
        .flag("masters", MEMBERS);
    Component {
        files: vec![
            item(context.stack.agent()),
            file(context, MEMBERS, ETCD_CLIENT),
            unit_file(
                "gatehouse-masters-etcd.service",
                unit::service(
                    "flannel's way to the cluster's etcd",
                    "",
                    &command,
                    &[OWN, unit::CONFINED],
                ),
            ),
        ],
        unit: Some("gatehouse-masters-etcd.service"),
        ready: Some(unit::active("gatehouse-masters-etcd.service")),
        ..empty("masters-etcd")
    }
}

fn file(context: &Context<'_>, path: &str, port: u16) -> File {
    let masters = &context.spec.masters;
    let lines: String = masters
        .iter()
        .map(|master| format!("{}\n", at(master.address, port)))
        .collect();
    live(path, lines)
}
