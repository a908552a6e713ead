//! A site whose clusters are ordered: `provisioner serve` on the operator's machine, with the hosts in `provisioner pool`.

mod libvirt;
pub mod platform;
mod pool;
mod tenant;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

pub use self::pool::Reimaged;
pub use self::tenant::{Request, Response, Tenant};
use super::{PATIENCE, Person, Site, ZONE};
use crate::ca::KeyKind;
use crate::cluster::parts::Release;
use crate::edge::fleet::door::API_PORT;
use crate::process::Process;
use crate::tool::{Output, Tool};
use crate::{folder, interrupt};

/// The accounts of the broker. Each is a tenant.
const TENANTS: [&str; 2] = ["acme", "globex"];
/// The broker's host name.
pub const BROKER: &str = "broker.example.org";
/// Its port.
pub const PORT: u16 = 8445;
/// Each poll starts a process, which takes CPU time from the clusters.
const POLL: Duration = Duration::from_millis(250);

/// The broker, its pool and its tenants.
#[derive(Debug)]
pub struct OnDemand {
    broker: Option<Process>,
    /// Of each wait.
    timeout: Duration,
    /// The hosts, the router and the operator's machine.
    pub site: Site,
    /// Every run of the pool's `reimage` hook so far.
    pub reimaged: Vec<Reimaged>,
}

/// Additions to `broker.yaml`, as entries of YAML flow mappings: `every: 1m, keep: 2`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// For `backups`.
    pub backups: &'static str,
    /// For `maintenance`.
    pub maintenance: &'static str,
}

impl OnDemand {
    /// Boots the hosts, and starts a broker with the plans `single` and `clustered` (one master and one worker).
    ///
    /// # Errors
    /// If a part does not start.
    pub fn start(label: &str, hosts: &[&str], bundle: &Path, settings: Settings) -> Result<Self> {
        let mut this = Self {
            broker: None,
            timeout: PATIENCE,
            site: Site::start(label, hosts, bundle)?,
            reimaged: Vec::new(),
        };
        this.write_pool()?;
        this.write_plans()?;
        this.write_config(settings, &json!([this.site.binary()?, "pool"]))?;
        this.start_broker()?;
        Ok(this)
    }

    fn write_plans(&self) -> Result<()> {
        let (site, router) = (&self.site, self.site.fleet.routers[0].host.v4);
        let (version, bundle) = (site.version("kubelet")?, json!(site.bundle));
        let plans = format!(
            r#"releases:
  - {{kubernetes: "{version}", bundle: {bundle}}}
cluster:
  allow_cgroup_v1: true
  dns: {{zone: {ZONE}}}
  routers: [{{name: edge-1, addresses: ["{router}"]}}]
  registry:
    addresses: ["https://{router}:{API_PORT}"]
    ca: ../ca.pem
    credentials: {{certificate: operator.crt, key: operator.key}}
plans:
  - {{name: single, description: One host, topology: single}}
  - {{name: clustered, description: A master and workers, topology: clustered, masters: 1, workers: 1, sizes: [small, medium]}}
"#
        );
        site.write("plans.yaml", &plans)
    }

    fn write_config(&self, settings: Settings, provider: &Value) -> Result<()> {
        let (site, address) = (&self.site, self.site.fleet.client.v4);
        let certificate = site.fleet.ca.issue(&[BROKER], KeyKind::Ecdsa)?;
        certificate.write(&site.home, "broker")?;
        site.make_backup_key()?;
        let mut accounts = Vec::new();
        for name in TENANTS {
            let file = format!("{name}.password");
            folder::write_secret(&site.home.join(&file), self.tenant(name).enrol(address)?)?;
            accounts.push(json!({"name": name, "tenant": name, "password_file": file}));
        }
        // No known_hosts has the hosts' keys: the broker has only those that the pool reports.
        site.write("broker_ssh_config", "IdentitiesOnly yes\n")?;
        let accounts = json!(accounts);
        let Settings {
            backups,
            maintenance,
        } = settings;
        let config = format!(
            "listen: {address}:{PORT}
certificate: broker.crt
key: broker.key
state: broker
accounts: {accounts}
provider: {{command: {provider}}}
ssh_config: broker_ssh_config
router_ca: ../ca.pem
backups: {{directory: backups, key: backup.key, {backups}}}
maintenance: {{{maintenance}}}
"
        );
        site.write("broker.yaml", &config)
    }

    /// Starts the broker, and waits until it responds.
    ///
    /// # Errors
    /// If it exits.
    pub fn start_broker(&mut self) -> Result<()> {
        let site = &self.site;
        let command = site.command(&["serve", "--config", "broker.yaml"])?;
        let namespace = Some(&site.fleet.client.namespace);
        self.broker = Some(Process::start("broker", command, namespace, &site.home)?);
        let tenant = self.tenant(TENANTS[0]);
        self.until("the broker to respond", |_| {
            Ok(tenant.send(&Request::get("catalog")).ok().map(drop))
        })
    }

    /// Kills the broker with SIGKILL. Its children live on.
    pub fn kill_broker(&mut self) {
        if let Some(mut broker) = self.broker.take() {
            broker.crash();
        }
    }

    /// What all runs of the broker have logged.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.site.home.join("broker.log")).unwrap_or_default()
    }

    /// `acme` or `globex`, on a machine that no cluster trusts.
    #[must_use]
    pub fn tenant(&self, name: &'static str) -> Tenant {
        Tenant {
            name,
            broker: format!("{BROKER}:{PORT}"),
            namespace: self.site.stranger.namespace.clone(),
            home: self.site.fleet.home().to_owned(),
        }
    }

    /// Calls `probe` until it returns a value. The pool's `reimage` hook makes progress only during such a wait.
    ///
    /// # Errors
    /// The probe's; or on timeout, interruption or the broker's exit.
    pub fn until<T>(
        &mut self,
        what: &str,
        mut probe: impl FnMut(&Self) -> Result<Option<T>>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            self.serve_reimage_hooks()?;
            if let Some(value) = probe(self)? {
                return Ok(value);
            }
            interrupt::check()?;
            if let Some(status) = self.broker.as_mut().and_then(Process::ended) {
                bail!("the broker has exited ({status}):\n{}", self.log());
            }
            ensure!(
                began.elapsed() < self.timeout,
                "timed out waiting for {what}"
            );
            thread::sleep(POLL);
        }
    }

    /// Repeats a [`Request::last_operation`] until it succeeds, and reports each new description.
    ///
    /// # Errors
    /// If it fails.
    pub fn follow(
        &mut self,
        tenant: &Tenant,
        poll: &Request,
        mut progress: impl FnMut(&str),
    ) -> Result<()> {
        let mut last = String::new();
        self.until(&poll.path, |_| {
            let response = tenant.send(poll)?;
            // The end of an unbind.
            if response.status == 410 {
                return Ok(Some(()));
            }
            let response = response.with_status(200)?;
            let description = response.text("/description")?;
            if description != last {
                progress(description);
                description.clone_into(&mut last);
            }
            match response.text("/state")? {
                "in progress" => Ok(None),
                "succeeded" => Ok(Some(())),
                _ => bail!("{}: {description}", poll.path),
            }
        })
    }

    /// Sends a request, and waits until its operation has succeeded. Returns the first response.
    ///
    /// # Errors
    /// If it is not accepted, or fails.
    pub fn complete(&mut self, tenant: &Tenant, request: &Request) -> Result<Response> {
        let response = tenant.send(request)?;
        // A quick bind or unbind.
        if matches!(response.status, 200 | 201) {
            return Ok(response);
        }
        let response = response.with_status(202)?;
        self.follow(tenant, &request.last_operation(&response)?, |_| {})?;
        Ok(response)
    }

    /// The holder of a fetched binding. `clusters` are those whose names resolve to the router.
    ///
    /// # Errors
    /// If the response has no kubeconfig.
    pub fn holder(&self, label: &str, binding: &Response, clusters: &[&str]) -> Result<Person> {
        let file = self.site.home.join(format!("{label}.kubeconfig"));
        folder::write_secret(&file, binding.text("/credentials/kubeconfig")?)?;
        let (site, machine) = (&self.site, &self.site.stranger);
        site.holder(label, file, clusters, Release::Newer, machine)
    }

    /// A user who has logged in to a tenant's account with `gatehouse`, and has no cluster's name in the hosts file yet.
    ///
    /// # Errors
    /// If the login fails.
    pub fn user(&self, tenant: &'static str) -> Result<Person> {
        let (site, machine) = (&self.site, &self.site.stranger);
        let person = site.holder(tenant, PathBuf::new(), &[], Release::Newer, machine)?;
        let person = person.at_new_home(&format!("{tenant}-home"))?;
        self.tenant(tenant).log_in(&person, site.fleet.client.v4)?;
        Ok(person)
    }

    /// Makes the API of a user's cluster resolve on the user's machine. Returns the broker's name for the cluster.
    ///
    /// # Errors
    /// If there is no such cluster.
    pub fn introduce(&self, user: &Person, cluster: &str) -> Result<String> {
        let shown: Value = serde_json::from_str(
            &user
                .shell(&format!("gatehouse show {cluster} --json"))
                .succeed()?,
        )?;
        let id = shown["id"].as_str().context("no ID")?;
        user.resolve(
            &format!("api-{id}.{ZONE}"),
            self.site.fleet.routers[0].host.v4,
        )?;
        Ok(id.to_owned())
    }

    /// Runs a command that must succeed, while the pool reimages hosts.
    ///
    /// # Errors
    /// If it fails.
    pub fn run(&mut self, command: Tool) -> Result<Output> {
        let line = command.line().to_owned();
        let running = thread::spawn(|| command.run());
        self.until(&line, |_| Ok(running.is_finished().then_some(())))?;
        let output = running
            .join()
            .ok()
            .context("the command's thread has panicked")??;
        ensure!(
            output.status.success(),
            "{line}: {}{}",
            output.stdout,
            output.stderr
        );
        Ok(output)
    }

    /// A cluster's backups, oldest first. The last may still be unverified.
    #[must_use]
    pub fn backups(&self, cluster: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.site.home.join("backups").join(cluster));
        let files = entries.into_iter().flatten().flatten().map(|it| it.path());
        let mut files: Vec<PathBuf> = files
            .filter(|it| it.extension().is_some_and(|it| it == "backup"))
            .collect();
        files.sort();
        files
    }

    /// The collections of the route registry that mention a cluster.
    ///
    /// # Errors
    /// If the route registry does not respond.
    pub fn registered(&self, cluster: &str) -> Result<Vec<&'static str>> {
        let mut found = Vec::new();
        for collection in ["zones", "tokens", "instances", "routes"] {
            let path = format!("/v1/{collection}");
            let listing: Value = self.site.fleet.operator(0).succeed("GET", &path, None)?;
            if listing.to_string().contains(cluster) {
                found.push(collection);
            }
        }
        Ok(found)
    }

    /// The names of the hosts that `provisioner pool status` shows as leased to a cluster.
    ///
    /// # Errors
    /// If the command fails, or a host is neither leased nor free.
    pub fn leased(&self, cluster: &str) -> Result<Vec<String>> {
        let status = self.site.provision(&["pool", "status", "--json"], 0)?;
        let mut leased = Vec::new();
        for host in serde_json::from_str::<Vec<Value>>(&status.stdout)? {
            let is_in_order = host["state"] == "leased" || host["state"] == "free";
            ensure!(is_in_order, "a host is neither leased nor free: {host}");
            if host["cluster"] == cluster {
                leased.push(host["host"].as_str().context("no name")?.to_owned());
            }
        }
        Ok(leased)
    }
}

impl Drop for OnDemand {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- log of the broker ---\n{}", self.log());
        }
        self.kill_broker();
        // Its ssh, provider and hook processes are in process groups of their own.
        let machine = &self.site.fleet.client.namespace;
        let began = Instant::now();
        while !machine.processes().is_empty() && began.elapsed() < crate::wait::PATIENCE {
            machine.kill_processes();
            thread::sleep(Duration::from_millis(10));
        }
    }
}
