//! Finds the settings that would open a host's SSH ports to more sources than `firewall.ssh_from`, or to passwords.
//!
//! The parsers make the same checks with `ssh.port`. Only the host knows all of its SSH ports, because its server may have
//! several, and the operator's SSH configuration or NAT may lead to another one than the file names.

use config::cluster::{Firewall, Host};
use config::platform::PlatformSpec;

use crate::model::plan::{Seen, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::SSHD_CONFIG;

pub(super) fn problems(view: &View<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for seen in &view.hosts {
        problems.extend(passwords(seen));
        let platform = view.context(seen).platform;
        for &port in &seen.facts.setup.ssh_ports {
            problems
                .extend(platform.and_then(|platform| published(platform.spec(), seen.host, port)));
            problems.extend(exposed(&view.spec.firewall, seen, port));
        }
    }
    problems
}

/// The host's own configuration overrides ours, which only its administrator can have chosen.
fn passwords(seen: &Seen<'_>) -> Option<Problem> {
    let (facts, setup) = (seen.facts, &seen.facts.setup);
    let what = format!(
        "its SSH server accepts passwords, and {SSHD_CONFIG} cannot change that: set `PasswordAuthentication no` and \
         `KbdInteractiveAuthentication no` in the server's configuration"
    );
    let is_overridden = setup.has_own_ssh_methods || facts.files.contains_key(SSHD_CONFIG);
    (setup.accepts_ssh_passwords && is_overridden)
        .then(|| Code::Firewall.at(&seen.host.name, false, what))
}

fn published(spec: &PlatformSpec, host: &Host, port: u16) -> Option<Problem> {
    let field = spec.field_that_publishes(port)?;
    let has_router = spec.routers.iter().any(|router| router.name == host.name);
    let what = format!(
        "`{field}` includes its SSH port {port}, which would open SSH to every source: give the router another port, or move the SSH server"
    );
    has_router.then(|| Code::Firewall.at(&host.name, true, what))
}

fn exposed(firewall: &Firewall, seen: &Seen<'_>, port: u16) -> Option<Problem> {
    let ssh_from = firewall.ssh_from.as_ref()?;
    let addresses = &seen.facts.machine.addresses;
    let rendered = firewall.exposed_on(seen.host, &[port]);
    let what = if rendered
        .iter()
        .any(|entry| entry.opens_beyond(port, ssh_from, addresses))
    {
        // The address may be a load balancer's, whose connections are translated before they can reach the SSH server.
        format!(
            "`firewall.expose` opens its SSH port {port} at one of its further addresses, which bypasses `firewall.ssh_from` if \
             the SSH server listens there: leave that port out, or set the server's ListenAddress"
        )
    } else if rendered != firewall.expose {
        format!(
            "`firewall.expose` includes its SSH port {port}, which stays closed to sources outside `firewall.ssh_from`: leave that \
             port out, or add the sources to `firewall.ssh_from`"
        )
    } else {
        return None;
    };
    Some(Code::Firewall.at(&seen.host.name, false, what))
}

#[cfg(test)]
mod tests {
    use agent::component::Content;
    use config::guard::{GuardConfig, Protocol};

    use super::super::tests::{FILE, healthy, spec, with_view};
    use super::*;
    use crate::model::render::{self, nodeguard};

    #[test]
    fn the_router_cannot_publish_an_ssh_port_that_only_the_host_reports() {
        let example = include_str!("../../../../config/examples/platform.yaml");
        let text = format!("{example}internal: [{{name: core, address: 10.0.0.21}}]");
        let spec = PlatformSpec::parse(&text, "platform.yaml".as_ref()).unwrap();
        let edge = &spec.routers[0];
        let internal = &spec.edge.masters[0];
        assert!(published(&spec, edge, 20022).unwrap().fatal);
        assert!(published(&spec, edge, 2222).is_none());
        assert!(published(&spec, internal, 20022).is_none());
        assert!(spec.required_ports(edge).contains(&20022));
        assert!(!spec.required_ports(internal).contains(&20022));
    }

    #[test]
    fn an_exposed_range_does_not_open_the_ssh_port_that_a_host_reports() {
        for (to, warning, is_open) in [
            ("", "stays closed", false),
            ("to: [192.0.2.7]", "bypasses", true),
        ] {
            let spec = spec(&format!(
                "{FILE}firewall: {{ssh_from: [10.0.1.9], expose: [{{ports: [2200-2299], from: [0.0.0.0/0], {to}}}]}}"
            ));
            let mut facts = healthy(&spec);
            let master = facts.get_mut("m1").unwrap();
            master.setup.ssh_ports = vec![22, 2222];
            master.machine.addresses.push([192, 0, 2, 7].into());
            with_view(&spec, &facts, |view| {
                let found = problems(view);
                assert!(
                    found.len() == 1 && found[0].what.contains(warning),
                    "{found:?}"
                );
                let components = render::components(&view.context(&view.hosts[0]));
                let mut files = components.iter().flat_map(|component| &component.files);
                let file = files.find(|file| file.path == nodeguard::CONFIG).unwrap();
                let Content::Text(text) = &file.content else {
                    panic!("the node guard's configuration is not text");
                };
                let guard = GuardConfig::parse(text, file.path.as_ref()).unwrap();
                let entry = &guard.inbound.unwrap().expose[0];
                assert_eq!(
                    [2221, 2222, 2223].map(|port| entry.covers(Protocol::Tcp, port)),
                    [true, is_open, true]
                );
            });
        }
    }
}
