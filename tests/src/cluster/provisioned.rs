//! A cluster as the provisioner makes it: bare Debian hosts, a router with its registry in front of them, and an operator's
//! machine with `cluster.yaml`, SSH keys and the bundle. All of it on one segment, with a stranger.

mod backups;
mod bucket;
pub mod database;
mod isolation;
mod kills;
pub mod objects;
mod people;
pub mod platform;
mod releases;
mod resizes;
mod shop;
mod traces;
mod usage;

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::bundle;
use crate::cluster::images::Image;
use crate::edge::fleet::door::API_PORT;
use crate::edge::fleet::{Fleet, FleetPlan};
use crate::folder;
use crate::hosts::faketime::Clock;
use crate::hosts::namespace::Host;
use crate::hosts::real_host::{DebianRelease, RealHost, Root};
use crate::process::Process;
use crate::program;
use crate::tool::{Output, Tool};

pub use kills::done;
pub use people::Person;
pub use resizes::RESIZE;
pub use shop::shop;
pub use usage::Noticed;

/// The zone of all clusters of the tests; the router has a certificate for it.
pub const ZONE: &str = "k8s.example.org";

/// How long one command of the provisioner may take: a whole cluster, on two busy cores.
const PATIENCE: Duration = Duration::from_secs(900);

/// What a cluster is to be like.
#[derive(Clone, Debug)]
pub struct ClusterPlan {
    /// Its name.
    pub name: &'static str,
    /// Masters of the file; 1 with no workers is the single plan.
    pub masters: usize,
    /// Workers of the file.
    pub workers: usize,
    /// `docker` or `containerd`.
    pub runtime: &'static str,
    /// Lines that are added to `cluster.yaml`.
    pub more: String,
}

impl ClusterPlan {
    /// One with the default backups, which the others decline.
    #[must_use]
    pub fn with_default_backups(masters: usize, workers: usize) -> Self {
        Self {
            more: "#backup: none\n".to_owned(),
            ..Self::new(masters, workers)
        }
    }

    /// One that containerd runs, and that has nothing else to itself.
    #[must_use]
    pub fn new(masters: usize, workers: usize) -> Self {
        Self {
            name: "acme-7",
            masters,
            workers,
            runtime: "containerd",
            more: String::new(),
        }
    }
}

/// The edge, the hosts and the operator.
#[derive(Debug)]
pub struct Site {
    /// Hosts that are on, by name: `m1`, `m2`, `w1`.
    pub hosts: Vec<RealHost>,
    /// The edge. Its client's host is the operator's machine.
    pub fleet: Fleet,
    /// Somebody on the same segment who belongs to nobody.
    pub stranger: Host,
    root: Root,
    /// The operator's folder.
    pub home: PathBuf,
    /// What clusters are installed from.
    pub bundle: PathBuf,
    /// Another provisioner than the one under test, such as an earlier release's.
    pub program: Option<PathBuf>,
}

impl Site {
    /// Starts the edge, and boots hosts with these names. `bundle` is what clusters are installed from.
    ///
    /// # Errors
    /// If a part does not come up.
    pub fn start(label: &str, names: &[&str], bundle: &Path) -> Result<Self> {
        let plan = FleetPlan {
            etcd: 0,
            routers: 1,
            tenants: Vec::new(),
            ..FleetPlan::default()
        };
        let mut fleet = Fleet::start(label, &plan)?;
        let stranger = fleet.network.host("stranger")?;
        let home = fleet.home().join("operator");
        std::fs::create_dir(&home)?;
        fleet.operator_identity()?.write(&home, "operator")?;
        let mut site = Self {
            hosts: Vec::new(),
            fleet,
            stranger,
            root: Root::get()?,
            home,
            bundle: bundle.to_owned(),
            program: None,
        };
        for name in names {
            site.add_host(name)?;
        }
        Ok(site)
    }

    /// Boots one more host.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn add_host(&mut self, name: &str) -> Result<()> {
        let mut host = self.new_host(name)?;
        host.add_node_volumes()?;
        host.boot()?;
        self.take_in(host)
    }

    /// Boots one more host, with a kernel of its own.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn add_virtual_machine(&mut self, name: &str, release: DebianRelease) -> Result<()> {
        let mut host = self.new_host(name)?;
        host.boot_in_qemu(release, &self.fleet.client.namespace)?;
        self.take_in(host)
    }

    /// Its resolver is the stranger, as DHCP would tell it. Only some scenarios run one there.
    fn new_host(&mut self, name: &str) -> Result<RealHost> {
        let host = RealHost::new(&self.root, self.fleet.network.host(name)?)?;
        let resolver = format!("[Resolve]\nDNS={}\n", self.stranger.v4);
        host.write(
            "/etc/systemd/resolved.conf.d/site.conf",
            resolver.as_bytes(),
            0o644,
        )?;
        Ok(host)
    }

    fn take_in(&mut self, host: RealHost) -> Result<()> {
        self.hosts.push(host);
        let config: String = self.hosts.iter().map(RealHost::ssh_config).collect();
        folder::write(&self.home.join("ssh_config"), config)
    }

    /// A host by its name.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn host(&self, name: &str) -> &RealHost {
        let found = self.hosts.iter().find(|it| it.host().name == name);
        found.expect("a host of that name was started")
    }

    /// The same, to switch it off or on.
    ///
    /// # Panics
    /// If there is none.
    pub fn host_mut(&mut self, name: &str) -> &mut RealHost {
        let found = self.hosts.iter_mut().find(|it| it.host().name == name);
        found.expect("a host of that name was started")
    }

    /// Writes `cluster.yaml` for hosts `m1`, `m2`, ... and `w1`, `w2`, ...
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write_cluster(&self, plan: &ClusterPlan) -> Result<PathBuf> {
        let router = self.fleet.routers[0].host.v4;
        let registry = format!(
            "registry:\n\
             \x20 addresses: [\"https://{router}:{API_PORT}\"]\n\
             \x20 ca: {}/ca.pem\n\
             \x20 credentials: {{certificate: operator.crt, key: operator.key}}\n",
            self.fleet.home().display(),
        );
        self.write_cluster_behind(router, &registry, plan)
    }

    /// Does [`Site::write_cluster`] with this router, and this text for the section `registry`.
    fn write_cluster_behind(
        &self,
        router: IpAddr,
        registry: &str,
        plan: &ClusterPlan,
    ) -> Result<PathBuf> {
        let kind = if plan.workers == 0 {
            "single"
        } else {
            "clustered"
        };
        let mut text = format!(
            "name: {}\nplan: {kind}\nversion: \"{}\"\nruntime: {}\nbundle: {}\n\
             allow_cgroup_v1: true\n\
             dns: {{zone: {ZONE}}}\n\
             routers: [{{name: edge-1, addresses: [\"{router}\"]}}]\n{registry}{}",
            plan.name,
            self.version("kubelet")?,
            plan.runtime,
            // Quoted, whatever characters the path has.
            serde_json::to_string(&self.bundle)?,
            plan.more,
        );
        // A timer's backup in the middle of a scenario would add snapshots and pauses. Earlier releases have no default to decline.
        if !plan.more.contains("backup:") && self.program.is_none() {
            text += "backup: none\n";
        }
        for (field, letter, count) in [
            ("masters", 'm', plan.masters),
            ("workers", 'w', plan.workers),
        ] {
            if count == 0 {
                continue;
            }
            let _ = writeln!(text, "{field}:");
            for number in 1..=count {
                let name = format!("{letter}{number}");
                let address = self.host(&name).host().v4;
                let _ = writeln!(text, "  - {{name: {name}, address: {address}}}");
            }
        }
        let file = self.home.join("cluster.yaml");
        folder::write(&file, text)?;
        Ok(file)
    }

    /// The version of an item in the bundle.
    ///
    /// # Errors
    /// If the bundle does not have it.
    pub fn version(&self, item: &str) -> Result<String> {
        let item = bundle::describe(&self.bundle, item)?;
        Ok(item["version"].as_str().context("no version")?.to_owned())
    }

    /// Makes masters look as if an earlier release had installed the bundle's etcd. Debian 12's cannot restore backups, so only
    /// such clusters may have it; no other older etcd is packaged for upgrades to start from.
    ///
    /// # Errors
    /// If a master cannot be changed.
    pub fn inherit_etcd(&self, masters: &[&str]) -> Result<()> {
        const LINK: &str =
            "mkdir -p /opt/gatehouse/bin && ln -s /opt/gatehouse/store/$0 /opt/gatehouse/bin/etcd";
        let etcd = bundle::describe(&self.bundle, "etcd")?;
        let line = ["sh", "-c", LINK, etcd["sha256"].as_str().context("no sum")?];
        masters
            .iter()
            .try_for_each(|it| self.host(it).succeed(&line).map(drop))
    }

    /// Changes `cluster.yaml` as its owner would.
    ///
    /// # Errors
    /// If it cannot be read or written, or does not have the text that is to be replaced.
    pub fn edit_cluster(&self, old: &str, new: &str) -> Result<()> {
        let file = self.home.join("cluster.yaml");
        let text = std::fs::read_to_string(&file)?;
        anyhow::ensure!(text.contains(old), "no {old} in {text}");
        folder::write(&file, text.replace(old, new))
    }

    /// Takes hosts out of `cluster.yaml`.
    ///
    /// # Errors
    /// As [`Site::edit_cluster`].
    pub fn remove_hosts(&self, names: &[&str]) -> Result<()> {
        names.iter().try_for_each(|name| {
            let text = std::fs::read_to_string(self.home.join("cluster.yaml"))?;
            let start = format!("  - {{name: {name}, ");
            let entry = text.lines().find(|line| line.starts_with(&start));
            let entry = entry.with_context(|| format!("no host {name} in {text}"))?;
            self.edit_cluster(&format!("{entry}\n"), "")
        })
    }

    /// Names another bundle with the same Kubernetes in `cluster.yaml`.
    ///
    /// # Errors
    /// As [`Site::edit_cluster`].
    pub fn switch_bundle(&mut self, bundle: &Path) -> Result<()> {
        let old = serde_json::to_string(&self.bundle)?;
        self.edit_cluster(&old, &serde_json::to_string(bundle)?)?;
        bundle.clone_into(&mut self.bundle);
        Ok(())
    }

    /// Gives a host one more address, at which it can be reached by SSH as well.
    ///
    /// # Errors
    /// If its network cannot be changed.
    pub fn add_address(&self, host: &str, address: IpAddr) -> Result<()> {
        let host = self.host(host);
        let line = [
            "ip",
            "address",
            "add",
            &format!("{address}/24"),
            "dev",
            "eth0",
        ];
        host.succeed(&line)?;
        let file = self.home.join("ssh_config");
        let config = std::fs::read_to_string(&file)?;
        folder::write(&file, config + &host.ssh_config_at(address))
    }

    /// Writes a file on the operator's machine, beside `cluster.yaml`.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        folder::write(&self.home.join(name), text)
    }

    /// The environment variables of the provisioner on the operator's machine.
    #[must_use]
    pub fn environment(&self) -> [(&'static str, PathBuf); 2] {
        [
            ("GATEHOUSE_SSH_CONFIG", self.home.join("ssh_config")),
            ("XDG_STATE_HOME", self.home.join("state")),
        ]
    }

    /// The provisioner on the operator's machine.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn provisioner(&self, arguments: &[&str]) -> Result<Tool> {
        let program = self.binary()?;
        let program = program.to_str().context("a path that is no UTF-8")?;
        let mut tool = Tool::new(program).args(arguments);
        for (name, path) in self.environment() {
            tool = tool.environment(name, &path.to_string_lossy());
        }
        Ok(tool
            .folder(&self.home)
            .namespace(Some(&self.fleet.client.namespace))
            .patience(PATIENCE))
    }

    /// Starts it, for those who do not wait for its end.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn start_provisioner(&self, name: &str, arguments: &[&str]) -> Result<Process> {
        let namespace = &self.fleet.client.namespace;
        Process::start(name, self.command(arguments)?, Some(namespace), &self.home)
    }

    /// The same on a machine whose clock is wrong.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn start_provisioner_at(&self, clock: &Clock, arguments: &[&str]) -> Result<Process> {
        let namespace = &self.fleet.client.namespace;
        let command = self.command(arguments)?;
        clock.start("wrong-clock", command, Some(namespace), &self.home)
    }

    fn binary(&self) -> Result<PathBuf> {
        let other = self.program.clone();
        other.map_or_else(|| program::binary("provisioner"), Ok)
    }

    fn command(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = Command::new(self.binary()?);
        command
            .args(arguments)
            .envs(self.environment())
            // A killed process leaves its temporary files behind.
            .env("TMPDIR", self.fleet.home())
            .current_dir(&self.home);
        Ok(command)
    }

    /// Where it notes the steps for a cluster.
    #[must_use]
    pub fn journal(&self, cluster: &str) -> PathBuf {
        self.home
            .join("state/gatehouse")
            .join(format!("{cluster}.journal"))
    }

    /// Runs it and insists that it ends with this status; gives what it wrote.
    ///
    /// # Errors
    /// If it ends otherwise, with what it wrote.
    pub fn provision(&self, arguments: &[&str], status: i32) -> Result<Output> {
        let output = self.provisioner(arguments)?.run()?;
        if output.status.code() != Some(status) {
            bail!(
                "provisioner {} ended with {}, not with {status}:\n{}\n{}",
                arguments.join(" "),
                output.status,
                output.stdout,
                output.stderr
            );
        }
        Ok(output)
    }

    /// Gives hosts an image for the tests' own pods: there is no registry.
    ///
    /// # Errors
    /// If their runtime refuses it.
    pub fn load(&self, image: &Image, runtime: &str, hosts: &[&str]) -> Result<()> {
        let file = self.home.join("image.tar");
        image.save(&file)?;
        for host in hosts {
            let host = self.host(host);
            host.copy_in(&file, "/var/tmp/image.tar", 0o644)?;
            let line: &[&str] = match runtime {
                "docker" => &[
                    "/opt/gatehouse/bin/docker",
                    "load",
                    "--input",
                    "/var/tmp/image.tar",
                ],
                _ => &[
                    "/opt/gatehouse/bin/ctr",
                    "--namespace=k8s.io",
                    "images",
                    "import",
                    "/var/tmp/image.tar",
                ],
            };
            host.succeed(line)?;
            host.succeed(&["rm", "/var/tmp/image.tar"])?;
        }
        Ok(())
    }

    /// `kubectl` on a master, past the router.
    ///
    /// # Errors
    /// If it fails, with what it said.
    pub fn kubectl(&self, master: &str, arguments: &[&str]) -> Result<String> {
        let mut line = vec![
            "/opt/gatehouse/bin/kubectl",
            "--kubeconfig=/etc/kubernetes/admin.conf",
            "--cache-dir=/tmp/kubectl",
        ];
        line.extend(arguments);
        self.host(master).succeed(&line)
    }
}
