//! A site whose router and broker `provisioner platform` installs.

use std::fs::{self, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{Request, Response, TENANTS, Tenant};
use crate::cluster::parts::Release;
use crate::cluster::provisioned::{PATIENCE, Person, Site, ZONE};
use crate::hosts::namespace::Host;
use crate::hosts::real_host::RealHost;
use crate::servers::pebble::Pebble;
use crate::{cluster, folder, wait};

/// The CA of the certificates that Pebble issues, in the operator's directory.
pub const ROOT: &str = "pebble-root.pem";

/// The plan with one host.
pub const SINGLE: &str = "single";
/// The plan with a master and two workers.
pub const CLUSTERED: &str = "clustered";

/// Edge hosts, and a pool of hosts for clusters.
#[derive(Debug)]
pub struct Platform {
    _ca: Pebble,
    /// The content of `platform.yaml`.
    spec: Value,
    /// The hosts and the operator's machine.
    pub site: Site,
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

    /// Describes a platform on the site's hosts, with the site's bundle. The first [`Platform::apply`] installs it.
    ///
    /// # Errors
    /// If the ACME CA does not start.
    pub fn describe(mut site: Site, edge: &[&str], pool: &[&str]) -> Result<Self> {
        site.fleet.routers.clear();
        let ca = start_ca(&site)?;
        let host = |name: &&str| entry(&site, name);
        let spec = json!({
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
        Ok(Self {
            _ca: ca,
            spec,
            site,
        })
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

    /// Cuts an edge host's power for good. The tenants' own commands continue through another.
    ///
    /// # Errors
    /// If it is off.
    pub fn destroy(&mut self, name: &str) -> Result<()> {
        let old = self.router_address().to_string();
        if let Some(entries) = self.spec["edge"].as_array_mut() {
            entries.retain(|it| it["name"] != name);
        }
        let new = self.router_address().to_string();
        for file in TENANTS
            .iter()
            .flat_map(|it| [format!("{it}.hosts"), format!("{it}.curlrc")])
        {
            if let Ok(text) = fs::read_to_string(self.site.home.join(&file)) {
                self.site.write(&file, &text.replace(&old, &new))?;
            }
        }
        self.site.host_mut(name).kill()
    }

    /// Boots a host, and applies the file with it in place of a destroyed one.
    ///
    /// # Errors
    /// If `platform apply` fails.
    pub fn replace(&mut self, destroyed: &str, new: &str) -> Result<()> {
        self.site.add_host(new)?;
        if let Some(entries) = self.spec["edge"].as_array_mut() {
            entries.push(entry(&self.site, new));
        }
        self.apply(&["--abandon", destroyed])
    }

    fn router_address(&self) -> IpAddr {
        self.front().host().v4
    }

    /// Runs `provisioner fleet` on an edge host.
    ///
    /// # Errors
    /// If it fails without output. The exit status of `status` is the fleet's health.
    pub fn fleet(&self, arguments: &[&str]) -> Result<String> {
        let script = r#"output=$(/usr/local/bin/provisioner fleet "$@") || [ -n "$output" ] && printf %s "$output""#;
        self.front()
            .succeed(&[&["sh", "-c", script, "sh"], arguments].concat())
    }

    /// Runs a provisioner command on an ordered cluster, and returns its standard output.
    ///
    /// # Errors
    /// If the command fails.
    pub fn run_on_cluster(&self, cluster: &str, command: &[&str]) -> Result<String> {
        let fleet_run = ["/usr/local/bin/provisioner", "fleet", "run", cluster];
        let tool = self.front().tool(&fleet_run)?.args(command);
        let output = tool.patience(PATIENCE).run()?;
        ensure!(
            output.status.success(),
            "{command:?} failed on {cluster}:\n{}{}",
            output.stdout,
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Polls `fleet status` until its JSON meets a condition.
    ///
    /// # Errors
    /// On timeout, or as soon as a fleet upgrade has stopped or is blocked.
    pub fn wait_for_fleet(&self, is_done: impl Fn(&Value) -> bool) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let fleet: Value = serde_json::from_str(&self.fleet(&["status", "--json"])?)?;
            ensure!(fleet["upgrade"]["blocked"][0].is_null(), "{fleet:#}");
            if is_done(&fleet) {
                return Ok(());
            }
            ensure!(
                fleet["upgrade"]["state"] != "stopped" && Instant::now() < deadline,
                "{fleet:#}"
            );
            std::thread::sleep(Duration::from_secs(2));
        }
    }

    /// Upgrades every cluster to the newest release.
    ///
    /// # Errors
    /// As [`Platform::wait_for_fleet`].
    pub fn upgrade_fleet(&self) -> Result<()> {
        self.fleet(&["upgrade"])?;
        self.wait_for_fleet(|fleet| fleet["upgrade"]["state"] == "done")
    }

    /// Replaces all secrets, and gives the accounts their new passwords.
    ///
    /// # Errors
    /// If `platform rotate` fails.
    pub fn rotate(&self) -> Result<()> {
        self.site
            .provision(&["platform", "rotate", "--all", "--yes"], 0)?;
        TENANTS
            .iter()
            .try_for_each(|it| self.log_in(&self.tenant(it, &self.site.fleet.client)))
    }

    /// Gives a tenant its current password.
    ///
    /// # Errors
    /// If `platform password` fails.
    pub fn log_in(&self, tenant: &Tenant) -> Result<()> {
        let password = self
            .site
            .provision(&["platform", "password", tenant.name], 0)?
            .stdout;
        tenant.configure(self.router_address(), password.trim(), ROOT)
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

    /// Orders a cluster and binds to it, from `machine`. Returns the cluster's name and the holder of its kubeconfig.
    ///
    /// # Errors
    /// If the order or the binding fails.
    pub fn order(
        &self,
        account: &'static str,
        plan: &str,
        machine: &Host,
    ) -> Result<(String, Person)> {
        let (site, instance) = (&self.site, account);
        let (router, ca) = (self.router_address(), site.home.join(ROOT));
        let tenant = self.tenant(account, machine);
        self.log_in(&tenant)?;
        cluster::wait::until_ok("the broker", || {
            tenant.send(&Request::get("catalog"))?.with_status(200)
        })?;
        let name = complete(&tenant, &Request::order(instance, plan, None))?.cluster()?;
        let binding = format!("{instance}/service_bindings/{instance}-owner");
        complete(&tenant, &Request::bind(&binding, plan))?;
        let binding = tenant.send(&Request::fetch(&binding))?;
        let file = site.home.join(format!("{instance}.kubeconfig"));
        folder::write_secret(&file, binding.text("/credentials/kubeconfig")?)?;
        let owner = site.holder_through(
            (router, ca),
            instance,
            file,
            &[&name],
            Release::Newer,
            machine,
        )?;
        Ok((name, owner))
    }

    /// Sends an update of the cluster that an account has ordered, and waits until it has succeeded.
    ///
    /// # Errors
    /// If it fails.
    pub fn update(&self, account: &'static str, parameters: &Value, machine: &Host) -> Result<()> {
        complete(
            &self.tenant(account, machine),
            &Request::update(account, parameters),
        )
        .map(drop)
    }

    /// An account's client on `machine`.
    #[must_use]
    pub fn tenant(&self, account: &'static str, machine: &Host) -> Tenant {
        Tenant {
            name: account,
            broker: format!("broker.{ZONE}:443"),
            namespace: machine.namespace.clone(),
            home: self.site.home.clone(),
        }
    }
}

fn entry(site: &Site, name: &str) -> Value {
    json!({"name": name, "address": site.host(name).host().v4})
}

/// Sends a request, and returns its response when the operation has succeeded.
fn complete(tenant: &Tenant, request: &Request) -> Result<Response> {
    let response = tenant.send(request)?;
    if response.status == 201 {
        return Ok(response);
    }
    let accepted = response.with_status(202)?;
    let poll = request.last_operation(&accepted)?;
    let last = wait::until(&request.path, PATIENCE, || {
        std::thread::sleep(4 * super::POLL);
        match tenant.send(&poll) {
            Ok(response) if response.body["state"] == "in progress" => None,
            result => Some(result),
        }
    })??;
    ensure!(
        last.body["state"] == "succeeded",
        "{}: {}",
        request.path,
        last.body
    );
    Ok(accepted)
}

/// Starts what `provisioner platform` needs from outside: an ACME CA, and a DNS provider with its hook.
///
/// # Errors
/// If Pebble does not start.
pub fn start_ca(site: &Site) -> Result<Pebble> {
    let pebble = Pebble::start_on(
        &site.stranger,
        &json!({"certificateValidityPeriod": 90 * 86_400}),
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
