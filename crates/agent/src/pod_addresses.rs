//! A chained CNI plugin that lets a pod send only from its own MAC and IP address.
//!
//! NetworkPolicies identify a pod by its address, and `NET_RAW` lets a pod forge one or answer ARP for it. The plugin puts a filter on
//! the host's end of the pod's veth pair before any container starts. The pod cannot remove it, flushing nftables leaves it in place,
//! and it disappears with the device, so there is no state to repair or delete.

mod filter;

use std::net::Ipv4Addr;
use std::path::Path;
use std::{env, fs, io};

use anyhow::{Context as _, Result};
use config::pod_network::BRIDGE;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::host::run;

/// Where libcni keeps the result of each pod, for containerd and for Docker.
const RESULT_CACHES: [&str; 2] = ["/var/lib/cni/results", "/var/lib/cni/cache/results"];

/// A result of the bridge plugin (CNI 0.3.1).
#[derive(Deserialize)]
struct Attachment {
    interfaces: Vec<Interface>,
    ips: Vec<Address>,
}

#[derive(Deserialize)]
struct Interface {
    name: String,
    #[serde(default)]
    mac: String,
    /// The network namespace, if the interface is the pod's.
    #[serde(default)]
    sandbox: String,
}

#[derive(Deserialize)]
struct Address {
    /// With the prefix length.
    address: String,
}

/// The host's end of a pod's veth pair, and the only source addresses that may arrive there.
#[derive(Debug, PartialEq, Eq)]
struct Binding {
    device: String,
    mac: [u8; 6],
    address: Ipv4Addr,
}

/// Handles one call of the container runtime.
///
/// # Errors
/// If the filter cannot be attached. The pod then does not start.
pub(crate) fn run_plugin() -> Result<()> {
    let response = match env::var("CNI_COMMAND").context("CNI_COMMAND")?.as_str() {
        "ADD" => {
            let mut request: Value = serde_json::from_reader(io::stdin())?;
            let result = request["prevResult"].take();
            Binding::of(&result)
                .context("the bridge plugin's result names no device or no IPv4 address")?
                .enforce()?;
            result
        }
        "VERSION" => json!({"cniVersion": "0.3.1", "supportedVersions": ["0.3.1"]}),
        _ => return Ok(()),
    };
    Ok(serde_json::to_writer(io::stdout(), &response)?)
}

/// Binds the addresses of all running pods.
///
/// # Errors
/// If the filter cannot be attached to a device that still exists.
pub(crate) fn bind_running() -> Result<()> {
    let files = RESULT_CACHES
        .iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let cached =
        files.filter_map(|it| serde_json::from_slice::<Value>(&fs::read(it.path()).ok()?).ok());
    for binding in cached.filter_map(|it| Binding::of(&it["result"])) {
        // The cache outlives a reboot, and a pod may stop at any time.
        let exists = || Path::new("/sys/class/net").join(&binding.device).exists();
        if exists()
            && let Err(error) = binding.enforce()
            && exists()
        {
            return Err(error);
        }
    }
    Ok(())
}

impl Binding {
    /// `None` for the result of another network, such as the loopback.
    fn of(result: &Value) -> Option<Self> {
        let Attachment { interfaces, ips } = Attachment::deserialize(result).ok()?;
        let [bridge, host, pod] = &interfaces[..] else {
            return None;
        };
        if bridge.name != BRIDGE || pod.sandbox.is_empty() {
            return None;
        }
        let octets = pod.mac.split(':').map(|it| u8::from_str_radix(it, 16).ok());
        Some(Self {
            device: host.name.clone(),
            mac: octets.collect::<Option<Vec<u8>>>()?.try_into().ok()?,
            address: ips
                .iter()
                .find_map(|it| it.address.split_once('/')?.0.parse().ok())?,
        })
    }

    fn enforce(&self) -> Result<()> {
        let (device, program) = (
            self.device.as_str(),
            filter::bytecode(self.mac, self.address),
        );
        let filter = [
            "tc", "filter", "replace", "dev", device, "ingress", "pref", "10", "handle", "1",
            "bpf", "da", "bytecode", &program,
        ];
        for line in [
            &["tc", "qdisc", "replace", "dev", device, "clsact"][..],
            &filter,
        ] {
            run::system(line, 30).map_err(anyhow::Error::msg).with_context(|| {
                format!("cannot attach the address filter to {device}; the kernel needs the modules sch_ingress and cls_bpf")
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_result_of_the_pods_bridge_is_a_binding() {
        let mut result = json!({
            "cniVersion": "0.3.1",
            "interfaces": [
                {"name": "cni0", "mac": "02:00:00:00:00:01"},
                {"name": "veth1a2b", "mac": "02:00:00:00:00:02"},
                {"name": "eth0", "mac": "02:00:00:00:a0:03", "sandbox": "/run/netns/cni-1"},
            ],
            "ips": [{"version": "4", "interface": 2, "address": "10.244.1.7/24", "gateway": "10.244.1.1"}],
        });
        let expected = Binding {
            device: "veth1a2b".to_owned(),
            mac: [2, 0, 0, 0, 0xa0, 3],
            address: Ipv4Addr::new(10, 244, 1, 7),
        };
        assert_eq!(Binding::of(&result), Some(expected));
        result["interfaces"] =
            json!([{"name": "lo", "mac": "00:00:00:00:00:00", "sandbox": "/run/netns/cni-1"}]);
        assert_eq!(Binding::of(&result), None);
    }
}
