//! The [renewal](agent::renewal) of the cluster's certificates: a timer on each master, and a server on each worker.

use std::net::SocketAddr;

use agent::component::{Authority, Component, File, Probe, Trace};
use agent::layout;
use agent::renewal::{Cluster, Consumer, JOURNALS, SERVER, SETTINGS, Settings, TIMER, Worker};
use config::ports::{API_SERVER, CERTIFICATE_RENEWAL};
use config::roles::Role;

use super::addons::linkerd;
use super::unit::{self, CommandLine};
use super::{
    Context, admin, at, authority, backup, empty, etcd, item, kubelet, live, storage, unit_file,
    wireguard,
};

const TIMER_NAME: &str = "renewal";
const SERVER_NAME: &str = "renewal-server";
/// These have no certificates, and their size grows with the cluster.
const SKIPPED: [&str; 4] = [TIMER_NAME, SERVER_NAME, "nodeguard", wireguard::NAME];

/// The unit that a host of this role runs.
pub(crate) fn unit(role: Role) -> &'static str {
    if role.is_master() { TIMER } else { SERVER }
}

pub(super) fn timer(context: &Context<'_>) -> Component {
    let settings = Settings {
        listen: None,
        identity: admin::STEM.to_owned(),
        consumers: consumers(context),
        cluster: Some(cluster(context)),
    };
    let service = format!(
        "[Unit]\n\
         Description=Renew the cluster's certificates\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         ExecStart={} renew-certificates\n\
         NoNewPrivileges=yes\n",
        layout::program(context.stack.agent())
    );
    let timer = "[Unit]\n\
         Description=Renewal of the cluster's certificates\n\
         \n\
         [Timer]\n\
         OnActiveSec=3min\n\
         OnUnitInactiveSec=1h\n\
         OnClockChange=yes\n\
         \n\
         [Install]\n\
         WantedBy=timers.target\n";
    let units = vec![
        unit_file("gatehouse-renew.service", service),
        unit_file(TIMER, timer.to_owned()),
    ];
    component(context, TIMER_NAME, &settings, units)
}

pub(super) fn server(context: &Context<'_>) -> Component {
    let listen = SocketAddr::new(context.host.address, CERTIFICATE_RENEWAL);
    let settings = Settings {
        listen: Some(listen),
        identity: kubelet::STEM.to_owned(),
        consumers: consumers(context),
        cluster: None,
    };
    let command = CommandLine::new(context.stack, context.stack.agent()).word(SERVER_NAME);
    // It replaces keys and restarts units, so it cannot be confined like the others.
    let own = ["NoNewPrivileges=yes", "ProtectHome=yes"];
    // The address in the unit restarts the server when it changes. The server reads its other settings for each request.
    let description = format!("Renewal of this worker's certificates at {listen}");
    let service = unit::service(&description, "", &command, &[&own]);
    component(
        context,
        SERVER_NAME,
        &settings,
        vec![unit_file(SERVER, service)],
    )
}

fn component(
    context: &Context<'_>,
    name: &'static str,
    settings: &Settings,
    units: Vec<File>,
) -> Component {
    let mut files = vec![
        item(context.stack.agent()),
        live(
            SETTINGS,
            serde_json::to_string(settings).expect("settings are plain values") + "\n",
        ),
    ];
    files.extend(units);
    Component {
        files,
        unit: Some(unit(context.role)),
        ready: Some(unit::active(unit(context.role))),
        leaves: vec![Trace::Folder(JOURNALS.to_owned())],
        ..empty(name)
    }
}

fn consumers(context: &Context<'_>) -> Vec<Consumer> {
    let components = super::components_named(context, |name| !SKIPPED.contains(&name));
    let holders = components
        .into_iter()
        .filter(|it| !it.certificates.is_empty());
    let consumer = |component: Component| Consumer {
        name: component.name.to_owned(),
        certificates: component.certificates,
        commands: component.commands,
        // etcd reads its certificates for each connection. An API server restarts, which also replaces the one-year certificate
        // that it keeps in memory for its loopback client (kubernetes/kubernetes#86552).
        unit: (component.unit)
            .filter(|unit| *unit != etcd::UNIT)
            .map(str::to_owned),
        ready: component.ready,
    };
    holders.map(consumer).collect()
}

fn cluster(context: &Context<'_>) -> Cluster {
    let spec = context.spec;
    let other_masters = spec
        .masters
        .iter()
        .filter(|it| it.name != context.host.name);
    let other_masters = other_masters.map(|master| Probe::Get {
        url: format!("https://{}/readyz", at(master.address, API_SERVER)),
        ca: Some(authority(Authority::Cluster).to_owned()),
        identity: None,
    });
    Cluster {
        other_masters: other_masters.collect(),
        workers: workers(context),
        etcdctl: etcd::etcdctl(&[]),
        kubectl: admin::kubectl(&[]),
        linkerd: (context.stack.linkerd)
            .then(|| linkerd::settings(spec, context.stack, context.images)),
    }
}

/// Only the first worker is rendered, because each plan needs this list for each master. Three certificates differ between workers.
fn workers(context: &Context<'_>) -> Vec<Worker> {
    let of_worker = |host| Context {
        role: Role::Worker,
        host,
        ..context.clone()
    };
    let hosts = &context.spec.workers;
    let first = hosts.first().map(|host| consumers(&of_worker(host)));
    let first = first.unwrap_or_default();
    let worker = |host| {
        let context = of_worker(host);
        let mut certificates = Vec::new();
        for consumer in &first {
            match &*consumer.name {
                "kubelet" => certificates.push(kubelet::certificate(host)),
                "storage" => certificates.push(storage::certificate(host)),
                "backup-copy" => {}
                _ => certificates.extend_from_slice(&consumer.certificates),
            }
        }
        certificates.extend(
            backup::copy_server(&context)
                .into_iter()
                .flat_map(|it| it.certificates),
        );
        Worker {
            name: context.host.name.clone(),
            server: SocketAddr::new(context.host.address, CERTIFICATE_RENEWAL),
            certificates,
        }
    };
    hosts.iter().map(worker).collect()
}
