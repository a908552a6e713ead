//! A site whose routers and broker `provisioner platform` installs, and whose clusters tenants order.

mod broker;
mod libvirt;
mod orders;
mod pool;
mod tenant;

use std::fs::{self, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use config::ports;
use serde_json::{Value, json};

pub use self::pool::Reimaged;
pub use self::tenant::{Request, Response, Tenant};
use super::{ClusterPlan, Site, ZONE};
use crate::folder;
use crate::hosts::real_host::RealHost;
use crate::servers::pebble::Pebble;
use crate::servers::public_dns::PublicDns;

/// The host name of the broker.
pub const BROKER: &str = "broker.k8s.example.org";

/// The CA of the certificates that Pebble issues, in the operator's directory.
pub const ROOT: &str = "pebble-root.pem";

/// The plan with one host.
pub const SINGLE: &str = "single";
/// The plan with a master and workers.
pub const CLUSTERED: &str = "clustered";

/// The accounts of the broker. Each is a tenant.
const TENANTS: [&str; 2] = ["acme", "globex"];

/// The operator's credential for the route registry, on an edge host.
const REGISTRY_TOKEN: &str = "/etc/gatehouse/operator.token";
/// The CA of the route registry's certificate, on an edge host.
const REGISTRY_CA: &str = "/etc/kubernetes/pki/ca.crt";
/// The broker's private SSH key, on an edge host.
const BROKER_SSH_KEY: &str = "/var/lib/gatehouse/broker/.ssh/id_ed25519";

/// Edge hosts, and a pool of hosts for clusters.
#[derive(Debug)]
pub struct Platform {
    /// The ACME CA, with the name server of the public DNS.
    pub acme: Pebble,
    /// What replaces that name server after [`Platform::delegate_zone`].
    pub public_dns: Option<PublicDns>,
    /// The content of `platform.yaml`.
    spec: Value,
    /// The hosts and the operator's machine.
    pub site: Site,
    /// Every run of the pool's `reimage` hook so far.
    pub reimaged: Vec<Reimaged>,
    /// How many of the broker's automatic restarts the scenario has caused on purpose.
    expected_restarts: usize,
}

impl Platform {
    /// Boots the hosts and installs the platform, with this `router` section and the accounts `acme` and `globex`.
    ///
    /// # Errors
    /// If a part does not start.
    pub fn start(
        label: &str,
        edge: &[&str],
        pool: &[&str],
        bundle: &Path,
        router: Value,
    ) -> Result<Self> {
        let site = Site::start(label, &[edge, pool].concat(), bundle)?;
        let mut platform = Self::describe(site, edge, pool)?;
        platform.set("router", router)?;
        Ok(platform)
    }

    /// Boots the hosts, and describes a platform with one edge host, for tenants who come and go. Its pool has hooks, the
    /// plan `clustered` starts with one worker, and every domain leads to its router. [`Platform::install`] installs it.
    ///
    /// # Errors
    /// If a part does not start.
    pub fn boot(label: &str, pool: &[&str], bundle: &Path) -> Result<Self> {
        let edge = ["edge-1"];
        let site = Site::start(label, &[&edge, pool].concat(), bundle)?;
        let mut platform = Self::describe(site, &edge, pool)?;
        platform.add_pool_hooks()?;
        let clustered = &mut platform.field("catalog.plans")[1];
        clustered["description"] = json!("A master and workers");
        clustered["workers"] = json!(1);
        clustered["sizes"] = json!(["small", "medium"]);
        platform.acme.resolve_all_to(platform.router_address())?;
        let name_server = platform.acme.name_server();
        *platform.field("catalog.cluster.dns.public_resolvers") = json!([name_server]);
        Ok(platform)
    }

    /// Applies the file, gives each account its password, and waits until the broker responds.
    ///
    /// # Errors
    /// If `platform apply` fails.
    pub fn install(&self) -> Result<()> {
        self.apply(&[])?;
        self.log_in_all()?;
        self.wait_for_broker()
    }

    /// Describes a platform on the site's hosts, with the site's bundle. The first [`Platform::apply`] installs it.
    ///
    /// # Errors
    /// If the ACME CA does not start.
    pub fn describe(mut site: Site, edge: &[&str], pool: &[&str]) -> Result<Self> {
        site.fleet.routers.clear();
        let acme = start_ca(&site)?;
        let host = |name: &&str| entry(&site, name);
        let mut spec = json!({
            "zone": ZONE,
            "edge": Vec::from_iter(edge.iter().map(host)),
            "accounts": TENANTS.map(|it| json!({"name": it, "tenant": it})),
            "acme": {
                "directory": format!("https://{}:14000/dir", site.stranger.v4),
                "ca": "pebble-server.pem",
                "dns": {"command": ["./dns-hook"]},
            },
            "broker": {"router_ca": ROOT},
            "catalog": {
                "releases": [{"kubernetes": site.version("kubelet")?, "bundle": site.bundle}],
                "cluster": {"allow_cgroup_v1": true},
                "plans": [
                    {"name": SINGLE, "description": "One host", "topology": SINGLE},
                    {"name": CLUSTERED, "description": "Three hosts", "topology": CLUSTERED, "masters": 1, "workers": 2},
                ],
            },
            "pool": {"hosts": Vec::from_iter(pool.iter().map(host))},
        });
        // The last release does not know the word, and a platform that it has installed needs none.
        if site.program.is_none() {
            spec["backups"] = json!("none");
        }
        Ok(Self {
            acme,
            public_dns: None,
            spec,
            site,
            reimaged: Vec::new(),
            expected_restarts: 0,
        })
    }

    /// Starts from the file that `platform init` writes for the same hosts. Only the names of accounts, the local CA, the bundle and what
    /// the test hosts need are carried over.
    ///
    /// # Errors
    /// If the command fails, or a name server does not start.
    pub fn start_from_init(&mut self) -> Result<()> {
        let addresses = |hosts: &Value| {
            let hosts = hosts.as_array().into_iter().flatten();
            Vec::from_iter(hosts.filter_map(|it| it["address"].as_str())).join(",")
        };
        let (edge, pool) = (
            addresses(&self.spec["edge"]),
            addresses(&self.spec["pool"]["hosts"]),
        );
        self.site.provision(
            &[
                "platform", "init", "--zone", ZONE, "--edge", &edge, "--pool", &pool,
            ],
            0,
        )?;
        let file = self.site.home.join("platform.yaml");
        let written = config::document::parse(&fs::read_to_string(&file)?).root;
        let written = written.context("the file is not YAML")?.to_json();
        let described = std::mem::replace(&mut self.spec, written);
        for path in [
            "acme",
            "backups",
            "broker.router_ca",
            "catalog.releases",
            "catalog.cluster.allow_cgroup_v1",
        ] {
            if let Some(value) = described.pointer(&format!("/{}", path.replace('.', "/"))) {
                *self.field(path) = value.clone();
            }
        }
        *self.field("accounts") = json!(TENANTS.map(|it| json!({"name": it})));
        self.delegate_zone()
    }

    /// Delegates the zone to the edge hosts. They serve it from the next [`Platform::apply`] on, and need no hook.
    ///
    /// # Errors
    /// If the file is invalid, or a name server does not start.
    pub fn delegate_zone(&mut self) -> Result<()> {
        self.unset("acme.dns");
        *self.field("dns.serve") = json!(true);
        *self.field("catalog.cluster.dns.public_resolvers") = json!([self.acme.name_server()]);
        self.site
            .write("platform.yaml", &format!("{:#}", self.spec))?;
        let records = self.site.provision(&["platform", "check"], 0)?.stdout;
        self.acme.stop_name_server();
        self.public_dns = None;
        self.public_dns = Some(PublicDns::start(&self.site.stranger, &records)?);
        Ok(())
    }

    /// Sets a field of `platform.yaml`, such as `router.timeouts.connect`, and applies the file.
    ///
    /// # Errors
    /// If `platform apply` fails.
    pub fn set(&mut self, field: &str, value: impl Into<Value>) -> Result<()> {
        *self.field(field) = value.into();
        self.apply(&[])
    }

    /// A field of `platform.yaml`. A change of it takes effect with the next [`Platform::apply`].
    pub fn field(&mut self, path: &str) -> &mut Value {
        path.split('.')
            .fold(&mut self.spec, |section, key| &mut section[key])
    }

    /// Removes a field from `platform.yaml`. That takes effect with the next [`Platform::apply`].
    pub fn unset(&mut self, path: &str) {
        let (section, key) = match path.rsplit_once('.') {
            Some((section, key)) => (self.field(section), key),
            None => (&mut self.spec, path),
        };
        if let Some(fields) = section.as_object_mut() {
            fields.remove(key);
        }
    }

    /// Adds a bundle to the catalog as its newest release, and applies the file. The platform's own hosts get its binaries.
    ///
    /// # Errors
    /// If `platform apply` fails.
    pub fn add_release(&mut self, bundle: &Path) -> Result<()> {
        bundle.clone_into(&mut self.site.bundle);
        let kubernetes = self.site.version("kubelet")?;
        let releases = self.field("catalog.releases").as_array_mut();
        let releases = releases.context("catalog.releases is not a list")?;
        let version = format!("{}.0.0", releases.len() + 1);
        releases.push(json!({"version": version, "kubernetes": kubernetes, "bundle": bundle}));
        self.apply(&[])
    }

    /// The edge hosts that run.
    pub fn edge(&self) -> impl Iterator<Item = &RealHost> {
        let entries = self.spec["edge"].as_array().into_iter().flatten();
        entries.filter_map(|it| Some(self.site.host(it["name"].as_str()?)))
    }

    /// The edge host that the tenants' own commands use.
    ///
    /// # Panics
    /// If all are lost.
    #[must_use]
    pub fn front(&self) -> &RealHost {
        self.edge().next().expect("an edge host is left")
    }

    /// Cuts an edge host's power for good. The tenants and the holders of their kubeconfigs continue through another.
    ///
    /// # Errors
    /// If it is off.
    pub fn destroy(&mut self, name: &str) -> Result<()> {
        let old = self.router_address().to_string();
        if let Some(entries) = self.spec["edge"].as_array_mut() {
            entries.retain(|it| it["name"] != name);
        }
        let new = self.router_address().to_string();
        for entry in fs::read_dir(&self.site.home)? {
            let path = entry?.path();
            let extension = path.extension().unwrap_or_default();
            if extension == "hosts" || extension == "curlrc" {
                let text = fs::read_to_string(&path)?;
                folder::write(&path, text.replace(&old, &new))?;
            }
        }
        self.site.host_mut(name).kill()
    }

    /// Boots a host, and applies the file with it in place of a destroyed one.
    ///
    /// # Errors
    /// If `platform apply` fails.
    pub fn replace(&mut self, destroyed: &str, new: &str) -> Result<()> {
        self.add_edge_host(new)?;
        self.apply(&["--abandon", destroyed])
    }

    /// Boots a host, and adds it to `edge`. That takes effect with the next [`Platform::apply`].
    ///
    /// # Errors
    /// If it does not boot.
    pub fn add_edge_host(&mut self, name: &str) -> Result<()> {
        self.site.add_host(name)?;
        if let Some(entries) = self.spec["edge"].as_array_mut() {
            entries.push(entry(&self.site, name));
        }
        Ok(())
    }

    /// Writes `platform.yaml`, runs `platform restore` with these arguments, and gives the accounts their passwords. Returns its output.
    ///
    /// # Errors
    /// If the command fails.
    pub fn restore(&self, arguments: &[&str]) -> Result<String> {
        self.site
            .write("platform.yaml", &format!("{:#}", self.spec))?;
        let line = [&["platform", "restore", "--yes"], arguments].concat();
        let output = self.site.provision(&line, 0)?;
        self.log_in_all()?;
        Ok(output.stdout + &output.stderr)
    }

    /// As [`Platform::restore`], for a restore that must first stop at orders which only a retired key proves. The second run
    /// confirms them. Returns the output of both.
    ///
    /// # Errors
    /// If the first run does not ask, or the second fails.
    pub fn restore_confirming_orders(&self, arguments: &[&str]) -> Result<[String; 2]> {
        self.site
            .write("platform.yaml", &format!("{:#}", self.spec))?;
        let line = [&["platform", "restore", "--yes"], arguments].concat();
        let asked = self.site.provision(&line, 1)?;
        let asked = asked.stdout + &asked.stderr;
        let ids = asked
            .split_once("`--trust-orders ")
            .and_then(|it| it.1.split('`').next());
        let ids =
            ids.with_context(|| format!("the restore has not asked for a confirmation: {asked}"))?;
        let restored = self.restore(&[arguments, &["--trust-orders", ids]].concat())?;
        Ok([asked, restored])
    }

    /// Returns the address of the router that the tenants' own commands use.
    #[must_use]
    pub fn router_address(&self) -> IpAddr {
        self.front().host().v4
    }

    /// Returns the URL of the route registry on that router's host.
    #[must_use]
    pub fn registry_url(&self) -> String {
        format!("https://{}:{}", self.router_address(), ports::REGISTRY)
    }

    /// Writes `cluster.yaml` for a cluster that the operator manages without the broker, behind the platform's router.
    ///
    /// # Errors
    /// If the platform is not installed.
    pub fn write_cluster(&self, plan: &ClusterPlan) -> Result<PathBuf> {
        for (name, path) in [
            ("operator.token", REGISTRY_TOKEN),
            ("registry-ca.pem", REGISTRY_CA),
        ] {
            let content = self.front().succeed(&["cat", path])?;
            folder::write_secret(&self.site.home.join(name), content)?;
        }
        let registry = json!({
            "addresses": [self.registry_url()],
            "ca": "registry-ca.pem",
            "credentials": {"token": "operator.token"},
        });
        let registry = format!("registry: {registry}\n");
        self.site
            .write_cluster_behind(self.router_address(), &registry, plan)
    }

    /// Replaces all secrets, and gives the accounts their new passwords.
    ///
    /// # Errors
    /// If `platform rotate` fails.
    pub fn rotate(&self) -> Result<()> {
        self.site
            .provision(&["platform", "rotate", "--all", "--yes"], 0)?;
        self.log_in_all()
    }

    fn log_in_all(&self) -> Result<()> {
        TENANTS
            .iter()
            .try_for_each(|account| self.log_in(&self.tenant(account)))
    }

    /// Writes `platform.yaml`, and runs `platform apply` with these flags.
    ///
    /// # Errors
    /// If the command fails.
    pub fn apply(&self, flags: &[&str]) -> Result<()> {
        self.site
            .write("platform.yaml", &format!("{:#}", self.spec))?;
        self.site
            .provision(&[&["platform", "apply", "--yes"], flags].concat(), 0)
            .map(drop)
    }
}

/// Fails the scenario if the broker has crashed, which its automatic restart would otherwise hide.
impl Drop for Platform {
    fn drop(&mut self) {
        if self.edge().next().is_none() {
            return;
        }
        if std::thread::panicking()
            || self
                .has_broker_crashed()
                .expect("the broker's journal is readable")
        {
            let log = self.broker_log();
            let lines = Vec::from_iter(log.lines());
            let end = &lines[lines.len().saturating_sub(300)..];
            eprintln!("--- end of the broker's log ---\n{}", end.join("\n"));
            assert!(std::thread::panicking(), "the broker has crashed");
        }
    }
}

fn entry(site: &Site, name: &str) -> Value {
    json!({"name": name, "address": site.host(name).host().v4})
}

/// Starts what `provisioner platform` needs from outside: an ACME CA, and a DNS provider with its hook.
///
/// # Errors
/// If Pebble does not start.
pub fn start_ca(site: &Site) -> Result<Pebble> {
    let pebble = Pebble::start_on(
        &site.stranger,
        &json!({"certificateValidityPeriod": 90 * 86_400, "httpPort": 80, "tlsPort": 443}),
    )?;
    fs::copy(pebble.file("ca.pem"), site.home.join("pebble-server.pem"))?;
    fs::copy(pebble.file("root.pem"), site.home.join(ROOT))?;
    let hook = format!(
        r#"#!/bin/sh
case $1 in present) action=set-txt ;; cleanup) action=clear-txt ;; esac
exec curl -fsS --data "{{\"host\": \"$2\", \"value\": \"$3\"}}" "{}"
"#,
        pebble.dns_url("/$action")
    );
    site.write("dns-hook", &hook)?;
    fs::set_permissions(site.home.join("dns-hook"), Permissions::from_mode(0o755))?;
    Ok(pebble)
}
