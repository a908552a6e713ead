//! Finds the Services and pods whose DNAT rules take over the SSH port of an unreachable worker.

use crate::kube::{self, Service};
use crate::plan::View;
use crate::site::Site;

const MAX_NAMED: usize = 3;

/// One message for each. They only explain a problem that is reported anyway, so a failed query is ignored.
pub(crate) fn notices(site: &Site<'_>, view: &View<'_>) -> Vec<String> {
    let unreachable = Vec::from_iter(
        view.spec
            .workers
            .iter()
            .filter(|it| site.host(&it.name).is_err()),
    );
    let Some(master) = view
        .cluster
        .api_master
        .as_deref()
        .filter(|_| !unreachable.is_empty())
    else {
        return Vec::new();
    };
    let api = site.kube().on(master);
    let (services, pods) = (
        api.list(&kube::services()).unwrap_or_default(),
        api.list(&kube::pods()).unwrap_or_default(),
    );
    let mut notices = Vec::new();
    for host in unreachable {
        let (address, port) = (host.address.to_string(), host.ssh.port.unwrap_or(22));
        let services = services.iter().filter(|it| listens_on(it, &address, port));
        let pods = pods
            .iter()
            .filter(|it| it.node == host.name && it.host_ports.contains(&port.to_string()));
        let objects = services
            .map(|it| format!("Service {}", it.metadata.full_name()))
            .chain(pods.map(|it| format!("Pod {}", it.full_name())));
        notices.extend(objects.take(MAX_NAMED).map(|it| {
            let (object, host) = (crate::untrusted::line(&it), &host.name);
            format!(
                "{object} takes over the SSH port of {host}: give it another port, or delete it"
            )
        }));
    }
    notices
}

fn listens_on(service: &Service, address: &str, port: u16) -> bool {
    let assigned = service.status.load_balancer.ingress.iter().map(|it| &it.ip);
    assigned
        .chain(&service.spec.external_ips)
        .any(|it| it == address)
        && service.spec.ports.iter().any(|it| it.port == port)
}
