//! What the fake driver leaves out: a test host for each running server, which real cloud-init sets up from the server's user data.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::OpenStack;
use super::disks::DataDisks;
use crate::hosts::namespace::Network;
use crate::hosts::real_host::{RealHost, Root};

/// cloud-init reads a config drive's files here too.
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

const IMPORT_UNIT: &str = "[Service]
ExecStart=sh -c 'until test -S /run/containerd/containerd.sock && /opt/gatehouse/bin/ctr --namespace=k8s.io images import /var/tmp/image.tar; do sleep 2; done'
[Install]
WantedBy=multi-user.target
";

/// The hosts, by their servers' IDs.
#[derive(Debug, Default)]
pub struct Guests {
    /// An image archive that the container runtime of each new host gets, as if from a registry.
    pub image: Option<PathBuf>,
    hosts: BTreeMap<String, RealHost>,
    // After the hosts, because fields end in this order.
    disks: DataDisks,
}

impl Guests {
    /// Boots a host for each new server that runs, turns hosts off and on with their servers, and removes those of deleted servers.
    /// The servers' subnet must be the network's.
    ///
    /// # Errors
    /// If Nova fails, or a host does not boot.
    pub fn follow(&mut self, cloud: &OpenStack, network: &mut Network) -> Result<()> {
        // First, so that the server that has given a volume up is not listed any more.
        let volumes = cloud.all_volumes()?;
        let servers = cloud.servers(".*")?;
        self.hosts
            .retain(|id, _| servers.iter().any(|it| it["id"] == **id));
        for server in &servers {
            let id = text(server, "id")?;
            match (text(server, "status")?, self.hosts.get_mut(id)) {
                ("ACTIVE", None) => {
                    let host = boot(server, network, self.image.as_deref())?;
                    self.hosts.insert(id.to_owned(), host);
                }
                (status @ ("ACTIVE" | "SHUTOFF"), Some(host)) => match (status, host.is_on()) {
                    ("ACTIVE", false) => host.switch_on()?,
                    ("SHUTOFF", true) => host.kill()?,
                    _ => {}
                },
                _ => {}
            }
        }
        self.disks.follow(&volumes, &mut self.hosts)
    }

    /// The host of a server.
    #[must_use]
    pub fn host(&self, server_id: &str) -> Option<&RealHost> {
        self.hosts.get(server_id)
    }
}

fn boot(server: &Value, network: &mut Network, image: Option<&Path>) -> Result<RealHost> {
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
    if let Some(image) = image {
        host.copy_in(image, "/var/tmp/image.tar", 0o644)?;
        host.write(
            "/etc/systemd/system/image.service",
            IMPORT_UNIT.as_bytes(),
            0o644,
        )?;
        host.enable("image.service")?;
    }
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
