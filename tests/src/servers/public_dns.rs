//! The DNS outside a platform: Knot as the name server of `example.org`, and Unbound as everybody's resolver.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::folder::{self, Folder};
use crate::hosts::namespace::Host;
use crate::process::Process;
use crate::tool::Tool;
use crate::wait;

/// The parent of the platform's zone.
pub const PARENT: &str = "example.org";
/// The address of the parent's name server.
pub const PARENT_SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 253));

/// Both servers, on one host. They stop when this is dropped.
#[derive(Debug)]
pub struct PublicDns {
    _servers: [Process; 2],
    resolver: IpAddr,
    _folder: Folder,
}

impl PublicDns {
    /// Starts them. The parent zone gets the lines of `records` that are NS, address, CNAME or TXT records, as `provisioner platform check`
    /// prints them. The resolver listens on port 53, and on the port at which Pebble expects its own.
    ///
    /// # Errors
    /// If a server does not start.
    pub fn start(host: &Host, records: &str) -> Result<Self> {
        let folder = Folder::new("public-dns")?;
        let home = folder.path();
        let namespace = Some(&host.namespace);
        let alias = format!("{PARENT_SERVER}/24");
        let add_address = Tool::new("ip").args(["address", "replace", &alias, "dev", "eth0"]);
        add_address.namespace(namespace).succeed()?;

        let is_record = |line: &&str| {
            matches!(
                line.split_whitespace().nth(1),
                Some("NS" | "A" | "AAAA" | "CNAME" | "TXT")
            )
        };
        let records = Vec::from_iter(records.lines().filter(is_record).map(str::trim)).join("\n");
        let zone = format!(
            "$TTL 3600\n@ SOA ns hostmaster 1 14400 3600 1209600 5\n@ NS ns\nns A {PARENT_SERVER}\n{records}\n"
        );
        folder::write(&home.join(format!("{PARENT}.zone")), zone)?;
        let directory = home.display();
        let knot = format!(
            "server:\n  rundir: {directory}\n  listen: {PARENT_SERVER}@53\n\
             database:\n  storage: {directory}\n\
             zone:\n  - domain: {PARENT}\n    storage: {directory}\n"
        );
        folder::write(&home.join("knot.conf"), knot)?;
        let resolver = host.v4;
        let unbound = format!(
            "server:\n  interface: {resolver}\n  interface: {resolver}@8053\n  access-control: 0.0.0.0/0 allow\n  do-ip6: no\n  \
             username: \"\"\n  chroot: \"\"\n  pidfile: \"\"\n  use-syslog: no\n  directory: {directory}\n  \
             module-config: iterator\n  local-zone: . refuse\n  local-zone: {PARENT} transparent\n\
             stub-zone:\n  name: {PARENT}\n  stub-addr: {PARENT_SERVER}\n"
        );
        folder::write(&home.join("unbound.conf"), unbound)?;
        let start = |program: &str, options: &[&str], file: &str| {
            let mut command = Command::new(format!("/usr/sbin/{program}"));
            command.args(options).arg(home.join(file));
            Process::start(program, command, namespace, home)
        };
        let knot = start("knotd", &["-c"], "knot.conf")?;
        let has_zone = |server| {
            !dig(host, server, PARENT, "SOA")
                .unwrap_or_default()
                .is_empty()
        };
        wait::until_true("Knot to load its zone", || has_zone(PARENT_SERVER))
            .with_context(|| knot.log())?;
        let unbound = start("unbound", &["-d", "-c"], "unbound.conf")?;
        wait::until_true("Unbound to resolve", || has_zone(resolver))
            .with_context(|| unbound.log())?;
        Ok(Self {
            _servers: [knot, unbound],
            resolver,
            _folder: folder,
        })
    }

    /// The IPv4 addresses of a name, sorted, as a client on this host gets them from the resolver.
    ///
    /// # Errors
    /// If the resolver does not respond.
    pub fn resolve(&self, client: &Host, name: &str) -> Result<Vec<IpAddr>> {
        let answer = dig(client, self.resolver, name, "A")?;
        let mut addresses = answer
            .lines()
            .map(str::parse)
            .collect::<Result<Vec<IpAddr>, _>>()?;
        addresses.sort_unstable();
        Ok(addresses)
    }
}

fn dig(client: &Host, server: IpAddr, name: &str, kind: &str) -> Result<String> {
    Tool::new("dig")
        .args([
            "+short",
            "+time=5",
            "+tries=1",
            &format!("@{server}"),
            name,
            kind,
        ])
        .namespace(Some(&client.namespace))
        .succeed()
}
