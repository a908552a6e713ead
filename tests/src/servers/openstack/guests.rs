//! What the fake driver leaves out: a test host for each running server, which real cloud-init sets up from the server's user data.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::OpenStack;
use crate::hosts::namespace::Network;
use crate::hosts::real_host::{RealHost, Root};

/// cloud-init reads a config drive's files here too. A test host has no block devices.
const CONFIG_DRIVE: &str = "/var/lib/cloud/seed/config_drive/openstack/latest";

/// The other data sources would probe the network for a metadata service. The rest is not a test host's to change.
const CLOUD_CONFIG: &str = "
datasource_list: [ConfigDrive]
network: {config: disabled}
apt: {preserve_sources_list: true}
growpart: {mode: 'off'}
resize_rootfs: false
locale: false
";

/// Removes the harness's keys, so that only those of the user data work.
const BECOME_IMAGE: &str =
    "rm /etc/cloud/cloud-init.disabled /etc/ssh/ssh_host_* /root/.ssh/authorized_keys";

/// The hosts, by their servers' IDs.
#[derive(Debug, Default)]
pub struct Guests(BTreeMap<String, RealHost>);

impl Guests {
    /// Boots a host for each new server that runs, turns hosts off and on with their servers, and removes those of deleted servers.
    /// The servers' subnet must be the network's.
    ///
    /// # Errors
    /// If Nova fails, or a host does not boot.
    pub fn follow(&mut self, cloud: &OpenStack, network: &mut Network) -> Result<()> {
        let servers = cloud.servers(".*")?;
        self.0
            .retain(|id, _| servers.iter().any(|it| it["id"] == **id));
        for server in &servers {
            let id = text(server, "id")?;
            match (text(server, "status")?, self.0.get_mut(id)) {
                ("ACTIVE", None) => drop(self.0.insert(id.to_owned(), boot(server, network)?)),
                (status @ ("ACTIVE" | "SHUTOFF"), Some(host)) => match (status, host.is_on()) {
                    ("ACTIVE", false) => host.switch_on()?,
                    ("SHUTOFF", true) => host.kill()?,
                    _ => {}
                },
                _ => {}
            }
        }
        Ok(())
    }
}

fn boot(server: &Value, network: &mut Network) -> Result<RealHost> {
    let mut networks = server["addresses"].as_object().into_iter().flatten();
    let (_, addresses) = networks.next().context("the server has no network")?;
    let mut place = network.host(text(server, "name")?)?;
    place.v4 = text(&addresses[0], "addr")?.parse::<IpAddr>()?;
    place.replug()?;
    let mut host = RealHost::new(&Root::get()?, place)?;
    host.add_node_volumes()?;
    let name = &server["name"];
    let metadata = json!({"uuid": server["id"], "name": name, "hostname": name});
    let user_data = BASE64_STANDARD.decode(text(server, "OS-EXT-SRV-ATTR:user_data")?)?;
    let path = format!("{CONFIG_DRIVE}/meta_data.json");
    host.write(&path, metadata.to_string().as_bytes(), 0o600)?;
    host.write(&format!("{CONFIG_DRIVE}/user_data"), &user_data, 0o600)?;
    let path = "/etc/cloud/cloud.cfg.d/99_test.cfg";
    host.write(path, CLOUD_CONFIG.as_bytes(), 0o644)?;
    // A file of the shared root can be removed only while the host is on.
    host.boot()?;
    host.succeed(&["sh", "-ec", BECOME_IMAGE])?;
    host.shutdown()?;
    // It is for the broker to wait.
    host.switch_on()?;
    Ok(host)
}

fn text<'a>(object: &'a Value, field: &str) -> Result<&'a str> {
    let value = object[field].as_str();
    value.with_context(|| format!("Nova's response has no {field}"))
}
