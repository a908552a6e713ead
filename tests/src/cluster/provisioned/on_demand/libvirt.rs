//! A broker whose provider is `docs/examples/libvirt-provider.sh`, set up as the manual says.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::{OnDemand, Settings, Site};
use crate::hosts::real_host::RealHost;
use crate::tool::Tool;

const PROVIDER: &[u8] = include_bytes!("../../../../../docs/examples/libvirt-provider.sh");

/// The devices and control groups are not a test host's to manage.
const QEMU_CONF: &[u8] = b"cgroup_controllers = []\nnamespaces = []\n";

/// Puts the guests on the site's network. `$0` is the hypervisor's address.
const BRIDGE: &str = "
    ip link add br0 up address $(cat /sys/class/net/eth0/address) type bridge
    ip address flush dev eth0
    ip link set eth0 master br0
    ip address add $0/24 dev br0
";

impl OnDemand {
    /// Boots the host `hypervisor`, and starts a broker that gets its hosts there. Their CPUs are emulated, so that they run
    /// wherever the tests do.
    ///
    /// # Errors
    /// If a part does not start.
    pub fn start_with_libvirt(label: &str, bundle: &Path) -> Result<Self> {
        let mut site = Site::start(label, &[], bundle)?;
        let mut host = RealHost::new(
            &site.root.hypervisor()?,
            site.fleet.network.host("hypervisor")?,
        )?;
        host.write("/etc/libvirt/qemu.conf", QEMU_CONF, 0o600)?;
        host.boot()?;
        let address = host.host().v4;
        host.succeed(&["sh", "-ec", BRIDGE, &address.to_string()])?;

        let key = site.home.join("ssh-key");
        Tool::new("ssh-keygen")
            .args(["-q", "-t", "ed25519", "-N", "", "-f"])
            .args([&key])
            .succeed()?;
        let public = fs::read_to_string(key.with_extension("pub"))?;
        let authorized = format!(
            "restrict,command=\"DOMAIN_TYPE=qemu IMAGE=/var/lib/libvirt/images/debian-13.qcow2 PREFIX=10.77.0 FIRST=100 GATEWAY={address} \
             SSH_KEY={} PUBLIC_KEY=/root/broker.pub /usr/local/sbin/libvirt-provider.sh $SSH_ORIGINAL_COMMAND\" {public}",
            key.display()
        );
        host.write("/usr/local/sbin/libvirt-provider.sh", PROVIDER, 0o755)?;
        host.write("/root/broker.pub", public.as_bytes(), 0o644)?;
        host.write("/root/.ssh/authorized_keys", authorized.as_bytes(), 0o600)?;
        site.write("known_hosts", &format!("{address} {}\n", host.host_key()))?;
        site.take_in(host)?;

        let mut this = Self {
            broker: None,
            // An order takes a quarter of an hour on two cores.
            timeout: Duration::from_mins(30),
            site,
            reimaged: Vec::new(),
        };
        this.write_plans()?;
        let plans = fs::read_to_string(this.site.home.join("plans.yaml"))?;
        this.site
            .write("plans.yaml", &plans.replace("allow_cgroup_v1: true", ""))?;
        let provider = format!(
            "ssh -F none -i ssh-key -oBatchMode=yes -oUserKnownHostsFile=known_hosts root@{address}"
        );
        this.write_config(
            Settings::default(),
            &json!(Vec::from_iter(provider.split(' '))),
        )?;
        this.start_broker()?;
        Ok(this)
    }

    /// A command as root in the only guest, by SSH from the broker's machine.
    ///
    /// # Errors
    /// If there is no guest.
    pub fn in_guest(&self, command: &str) -> Result<Tool> {
        let read = [
            "sh",
            "-c",
            "cat /var/lib/libvirt/images/gatehouse/*/known_hosts",
        ];
        self.site
            .write("guests", &self.site.host("hypervisor").succeed(&read)?)?;
        Ok(Tool::new("ssh")
            .args("-F none -i ssh-key -oBatchMode=yes -oUserKnownHostsFile=guests debian@10.77.0.100 sudo".split(' '))
            .args([command])
            .folder(&self.site.home)
            .namespace(Some(&self.site.fleet.client.namespace))
            .patience(Duration::from_secs(300)))
    }
}
