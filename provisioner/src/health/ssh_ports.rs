//! Finds the Services and pods whose DNAT rules take over the SSH port of an unreachable worker.

use crate::plan::View;
use crate::site::Site;

/// One line for each object: its name, the hosts' addresses that it uses, and its ports there.
const FIELDS: &str = "-o=jsonpath={range .items[*]}{.kind} {.metadata.namespace}/{.metadata.name}|\
    {.spec.externalIPs[*]} {.status.loadBalancer.ingress[*].ip} {.status.hostIP}|\
    {.spec.ports[*].port} {.spec.containers[*].ports[*].hostPort}{\"\\n\"}{end}";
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
    let listed = super::get(site, master, &["services,pods", "-A", FIELDS]).unwrap_or_default();
    let mut notices = Vec::new();
    for host in unreachable {
        let (address, port) = (
            host.address.to_string(),
            host.ssh.port.unwrap_or(22).to_string(),
        );
        let objects = listed.lines().filter_map(|it| user_of(it, &address, &port));
        notices.extend(objects.take(MAX_NAMED).map(|it| {
            let (object, host) = (crate::untrusted::line(it), &host.name);
            format!(
                "{object} takes over the SSH port of {host}: give it another port, or delete it"
            )
        }));
    }
    notices
}

fn user_of<'a>(line: &'a str, address: &str, port: &str) -> Option<&'a str> {
    let mut fields = line.split('|');
    let (name, addresses, ports) = (fields.next()?, fields.next()?, fields.next()?);
    let has = |list: &str, item| list.split(' ').any(|it| it == item);
    (has(addresses, address) && has(ports, port)).then_some(name)
}
