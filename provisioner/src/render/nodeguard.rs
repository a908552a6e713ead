//! The node guard, which keeps strangers from the cluster's ports.

use std::collections::BTreeSet;

use config::ports::FLANNEL_VXLAN;
use serde_json::{Value, json};

use super::{Context, empty, item, live, unit, unit_file, yaml};
use crate::component::{Component, Trace};
use crate::layout;

/// Its unit.
pub const UNIT: &str = "nodeguard.service";
const CONFIG: &str = "/etc/nodeguard/nodeguard.yaml";

/// The guard's program, with this host's configuration.
#[must_use]
pub fn command(arguments: &[&str]) -> Vec<String> {
    let mut line = vec![layout::program("nodeguard")];
    line.extend(arguments.iter().map(|&it| it.to_owned()));
    line.extend(["--config", CONFIG].map(str::to_owned));
    line
}

pub(super) fn component(context: &Context<'_>) -> Component {
    let (spec, host) = (context.spec, context.host);
    let mut config = json!({
        "cluster": spec.name,
        "node": host.name,
        "role": context.role.as_str(),
        "addresses": addresses(context, &host.name),
        "pods": {"ranges": [spec.networks.pods.to_string()]},
    });
    // The guard isolates the default port by itself.
    let vxlan_ports = context.old_vxlan_port.into_iter();
    let extra: Vec<Value> = vxlan_ports
        .chain([spec.networks.vxlan_port])
        .filter(|port| *port != FLANNEL_VXLAN)
        .map(|port| json!({"port": port, "protocol": "udp", "name": format!("vxlan-{port}")}))
        .collect();
    if !extra.is_empty() {
        config["extra_ports"] = extra.into();
    }
    Component {
        files: vec![
            item("nodeguard"),
            live(CONFIG, yaml::document(&config)),
            live("/etc/nodeguard/peers.d/cluster.yaml", peers(context)),
            unit_file(
                "nodeguard-boot.service",
                unit::ours(include_str!(
                    "../../../nodeguard/systemd/nodeguard-boot.service"
                )),
            ),
            unit_file(
                UNIT,
                // Enabled and disabled together.
                unit::ours(include_str!("../../../nodeguard/systemd/nodeguard.service"))
                    + "Also=nodeguard-boot.service\n",
            ),
        ],
        unit: Some(UNIT),
        // It says so itself once everything is enforced; `nodeguard status` also minds what could be better.
        ready: Some(unit::active(UNIT)),
        leaves: vec![
            Trace::Undo(command(&["teardown"])),
            Trace::Folder("/var/lib/nodeguard".to_owned()),
            Trace::Folder("/run/nodeguard".to_owned()),
        ],
        ..empty("nodeguard")
    }
}

/// All addresses of a node: two while it moves from one to the other.
fn addresses(context: &Context<'_>, name: &str) -> Vec<String> {
    let own = context.peers.iter().filter(|peer| peer.name == name);
    own.map(|peer| peer.address.to_string()).collect()
}

/// Who is let in.
fn peers(context: &Context<'_>) -> String {
    let mut names = BTreeSet::new();
    let nodes: Vec<Value> = context
        .peers
        .iter()
        .filter(|peer| names.insert(&peer.name))
        .map(|peer| {
            json!({
                "name": peer.name,
                "role": peer.role.as_str(),
                "addresses": addresses(context, &peer.name),
            })
        })
        .collect();
    let routers: Vec<Value> = context
        .spec
        .routers
        .iter()
        .map(|router| {
            let addresses: Vec<String> = router.addresses.iter().map(ToString::to_string).collect();
            json!({"name": router.name, "addresses": addresses})
        })
        .collect();
    yaml::document(&json!({
        "cluster": context.spec.name,
        "nodes": nodes,
        "routers": routers,
    }))
}
