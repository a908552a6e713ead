//! A platform whose provider is `docs/examples/libvirt-provider.sh`. The hypervisor is set up as the manual says.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::{BROKER_SSH_KEY, Platform};
use crate::cluster::provisioned::Site;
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

impl Platform {
    /// Boots the host `hypervisor`, and installs a platform that gets its hosts there. Their CPUs are emulated, so that they run
    /// wherever the tests do.
    ///
    /// # Errors
    /// If a part does not start.
    pub fn start_with_libvirt(label: &str, bundle: &Path) -> Result<Self> {
        let mut site = Site::start(label, &["edge-1"], bundle)?;
        let mut host = RealHost::new(
            &site.root.hypervisor()?,
            site.fleet.network.host("hypervisor")?,
        )?;
        host.write("/etc/libvirt/qemu.conf", QEMU_CONF, 0o600)?;
        host.boot()?;
        let address = host.host().v4;
        host.succeed(&["sh", "-ec", BRIDGE, &address.to_string()])?;
        host.write("/usr/local/sbin/libvirt-provider.sh", PROVIDER, 0o755)?;
        let known_host = format!("{address} {}\n", host.host_key());
        site.host("edge-1")
            .write("/etc/ssh/ssh_known_hosts", known_host.as_bytes(), 0o644)?;
        site.take_in(host)?;

        let mut platform = Self::describe(site, &["edge-1"], &[])?;
        platform.unset("pool");
        platform.unset("catalog.cluster.allow_cgroup_v1");
        *platform.field("provider.command") =
            json!(["ssh", "-oBatchMode=yes", format!("root@{address}")]);
        platform.install()?;

        let public = platform.on_edge(&format!("cat {BROKER_SSH_KEY}.pub"))?;
        let authorized = format!(
            "restrict,command=\"DOMAIN_TYPE=qemu IMAGE=/var/lib/libvirt/images/debian-13.qcow2 PREFIX=10.77.0 FIRST=100 GATEWAY={address} \
             /usr/local/sbin/libvirt-provider.sh $SSH_ORIGINAL_COMMAND\" {public}"
        );
        let hypervisor = platform.site.host("hypervisor");
        hypervisor.write("/root/.ssh/authorized_keys", authorized.as_bytes(), 0o600)?;
        Ok(platform)
    }

    /// A command as root in the only guest, by SSH from the edge host.
    ///
    /// # Errors
    /// If there is no guest.
    pub fn in_guest(&self, command: &str) -> Result<Tool> {
        let read = [
            "sh",
            "-c",
            "sed 's/^/10.77.0.100 /' /var/lib/libvirt/images/gatehouse/*/host-key.pub",
        ];
        let known_hosts = self.site.host("hypervisor").succeed(&read)?;
        self.front()
            .write("/root/guests", known_hosts.as_bytes(), 0o644)?;
        let ssh = format!(
            "ssh -i {BROKER_SSH_KEY} -oBatchMode=yes -oUserKnownHostsFile=/root/guests gatehouse-login@10.77.0.100 sudo"
        );
        Ok(self
            .front()
            .tool(&Vec::from_iter(ssh.split(' ')))?
            .args([command])
            .patience(Duration::from_secs(300)))
    }
}
