//! `tcp:`, the ports whose connections are relayed whatever their protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use crate::error::InvalidValue;
use crate::guard::PortRange;
use crate::net::kinds::duration;
use crate::net::{DAY, SECOND};
use crate::reader::declare_mapping;
use crate::reader::kinds::{integer, list};

/// Each port takes a socket for every address, and a lease reads all of them.
const MAX_PORTS: usize = 10_000;

declare_mapping! {
    /// `tcp:`
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct TcpPorts {
        /// Ports or ranges that the operator assigns, in route files or as zones.
        pub ports: Vec<PortRange> = defaulted(list(PortRange::kind()).of_length(0..=32), json!([])),
        /// The range from which tenants lease ports, such as `20000-20999`. Keep it below the kernel's ephemeral ports. Default: none.
        pub pool: Option<PortRange> = optional(PortRange::kind()),
        /// How many ports a tenant may lease from the pool.
        pub ports_per_tenant: u16 = defaulted(integer(1..=1000), json!(5)) => u16::try_from(ports_per_tenant?).ok()?,
        /// How long a released port is kept from other tenants, because its old clients still connect.
        pub quarantine: Duration = defaulted(duration().within(SECOND, 365 * DAY).usually(3600 * SECOND, 90 * DAY), json!("7d")),
    }
    check(f) {
        let ranges = ports.iter().flatten().chain(pool.iter().flatten());
        if ranges.map(|it| usize::from(it.last - it.first) + 1).sum::<usize>() > MAX_PORTS {
            let reason = InvalidValue::new(format!("has more than {MAX_PORTS} ports together with `ports`"));
            f.refuse("pool", reason.help("use smaller ranges"));
        }
    }
}

impl TcpPorts {
    /// `ports` and `pool`.
    pub fn ranges(&self) -> impl Iterator<Item = PortRange> {
        self.ports.iter().copied().chain(self.pool)
    }

    /// Whether the router listens on a port.
    #[must_use]
    pub fn contains(&self, port: u16) -> bool {
        self.ranges().any(|it| it.contains(port))
    }

    /// Each port once.
    #[must_use]
    pub fn all(&self) -> BTreeSet<u16> {
        self.ranges().flat_map(|it| it.first..=it.last).collect()
    }
}
