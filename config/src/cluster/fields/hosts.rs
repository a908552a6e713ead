//! `masters` and `workers`.

use std::net::{IpAddr, Ipv4Addr};

use serde_json::json;

use crate::cluster::{Host, Ssh, SshDefaults};
use crate::error::InvalidValue;
use crate::net::kinds::{ip_address, label};
use crate::plans::{Plan, Size};
use crate::reader::kinds::{Placed, mapping, placed};
use crate::reader::{Fields, declare_mapping};
use crate::topology;

declare_mapping! {
    pub(crate) struct ReadHost {
        /// The host's name. In a cluster, a worker's Kubernetes Node gets it too.
        pub(crate) name: Placed<String> = required(placed(label())),
        /// The IP address at which other nodes and the routers reach this host.
        pub(crate) address: Placed<IpAddr> = required(placed(ip_address())),
        /// Minimum resources: `small` is 2 CPUs and 4 GiB, `medium` 4 CPUs and 8 GiB, `large` 8 CPUs and 16 GiB.
        size: Size = defaulted(Size::kind(), json!("small")),
        /// The host's failure domain, such as its rack or its availability zone.
        pub(crate) zone: Option<String> = optional(topology::name()),
        /// SSH settings for this host.
        ssh: Ssh = defaulted(mapping::<Ssh>(), json!({})),
    }
    check(f) {
        if let Some(address) = &address
            && (address.value.is_loopback()
                || address.value.is_unspecified()
                || address.value.is_multicast()
                || address.value == Ipv4Addr::BROADCAST)
        {
            let message = format!("other nodes cannot reach a host at {}", address.value);
            f.refuse_item(address, InvalidValue::new(message));
        }
    }
}

impl ReadHost {
    pub(crate) fn with(self, defaults: &SshDefaults) -> Host {
        Host {
            name: self.name.value,
            address: self.address.value,
            size: self.size,
            ssh: defaults.complete(self.ssh),
        }
    }
}

pub(super) fn refuse_counts(
    f: &mut Fields<'_>,
    plan: Plan,
    masters: Option<&[ReadHost]>,
    workers: Option<&[ReadHost]>,
) {
    for (name, hosts, allowed) in [
        ("masters", masters, plan.masters()),
        ("workers", workers, plan.workers()),
    ] {
        let Some(found) = hosts.map(<[ReadHost]>::len) else {
            continue;
        };
        if allowed.contains(&found) {
            continue;
        }
        let (low, high) = (allowed.start(), allowed.end());
        let count = match (*low, *high) {
            (0, 0) => "none".to_owned(),
            (low, high) if low == high => format!("exactly {low}"),
            (low, high) => format!("{low} to {high}"),
        };
        let message = format!("the {plan} plan requires {count}, found {found}");
        f.refuse(name, InvalidValue::new(message));
    }
}
