//! People who use a cluster from outside: kubectl and curl, which find the router under the cluster's public names.

use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{PATIENCE, Site, ZONE};
use crate::cluster::parts::{Parts, Release};
use crate::cluster::wait;
use crate::hosts::namespace::{Host, Namespace};
use crate::process::Process;
use crate::tool::{Output, Tool};
use crate::{folder, program};

/// Executes a program for which names lead where a file says. The file system of everybody else stays as it is.
const WITH_NAMES: &str = r#"mount --bind "$1" /etc/hosts; shift; exec "$@""#;

/// Somebody with a kubeconfig.
#[derive(Clone, Debug)]
pub struct Person {
    namespace: Namespace,
    home: PathBuf,
    ca: PathBuf,
    kubectl: PathBuf,
    kubeconfig: PathBuf,
    hosts: PathBuf,
}

impl Site {
    /// Somebody who got a kubeconfig from the provisioner, and has this Debian's kubectl.
    ///
    /// # Errors
    /// If the provisioner makes none.
    pub fn person(&self, cluster: &str, release: Release) -> Result<Person> {
        self.given(
            &format!("{cluster}-{release:?}"),
            &["kubeconfig"],
            cluster,
            release,
        )
    }

    /// Somebody whom the operator has given access by this command of the provisioner.
    ///
    /// # Errors
    /// If the provisioner makes no kubeconfig.
    pub fn given(
        &self,
        label: &str,
        command: &[&str],
        cluster: &str,
        release: Release,
    ) -> Result<Person> {
        let kubeconfig = self.home.join(format!("{label}.kubeconfig"));
        let path = kubeconfig.to_string_lossy().into_owned();
        let ca = self.fleet.home().join("ca.pem");
        let authorities = ca.to_string_lossy();
        let file = ["--output", &path, "--ca", &authorities];
        // With TLS passthrough the kubeconfig trusts the cluster's CA, and `--ca` is an error.
        let settings = std::fs::read_to_string(self.home.join("cluster.yaml"));
        let passthrough = settings.is_ok_and(|it| it.contains("api: {passthrough: true"));
        let file = if passthrough { &file[..2] } else { &file };
        self.provision(&[command, file].concat(), 0)?;
        let router = (self.fleet.routers[0].host.v4, ca.clone());
        let machine = &self.fleet.client;
        self.holder(router, label, kubeconfig, &[cluster], release, machine)
    }

    /// The holder of a kubeconfig, on a machine that trusts this CA and where the names of these clusters resolve to this router.
    pub(super) fn holder(
        &self,
        (router, ca): (IpAddr, PathBuf),
        label: &str,
        kubeconfig: PathBuf,
        clusters: &[&str],
        release: Release,
        machine: &Host,
    ) -> Result<Person> {
        let hosts = self.home.join(format!("{label}.hosts"));
        let names = |cluster| {
            ["api", "shop-apps", "blog-apps"].map(|name| format!("{name}-{cluster}.{ZONE}"))
        };
        let names: Vec<String> = clusters.iter().flat_map(names).collect();
        folder::write(
            &hosts,
            format!("127.0.0.1 localhost\n{router} {}\n", names.join(" ")),
        )?;
        Ok(Person {
            namespace: machine.namespace.clone(),
            home: self.home.clone(),
            ca,
            kubectl: Parts::get()?.file(release, "/usr/bin/kubectl")?,
            kubeconfig,
            hosts,
        })
    }
}

impl Person {
    /// Continues on another machine.
    pub fn move_to(&mut self, machine: &Host) {
        self.namespace = machine.namespace.clone();
    }

    fn line(&self, program: &str, arguments: &[&str]) -> Vec<String> {
        let hosts = self.hosts.to_string_lossy();
        let before = [
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-ec",
            WITH_NAMES,
            "sh",
            &hosts,
            program,
        ];
        before
            .iter()
            .chain(arguments)
            .map(|&it| it.to_owned())
            .collect()
    }

    /// `kubectl` through the router.
    ///
    /// # Errors
    /// If it cannot be run.
    pub fn try_kubectl(&self, arguments: &[&str], input: &str) -> Result<Output> {
        self.run(&self.kubectl, arguments, input)
    }

    /// Any client that reads the kubeconfig, such as helm.
    ///
    /// # Errors
    /// If it cannot be run.
    pub fn run(&self, client: &std::path::Path, arguments: &[&str], input: &str) -> Result<Output> {
        let client = client.to_str().context("a path that is no UTF-8")?;
        self.tool(client, arguments).input(input).run()
    }

    /// The same person with an empty home directory, in whose `bin` are `gatehouse` and `kubectl`.
    ///
    /// # Errors
    /// If the directory exists, or `gatehouse` is not built.
    pub fn at_new_home(&self, label: &str) -> Result<Self> {
        let home = self.home.join(label);
        std::fs::create_dir_all(home.join("bin"))?;
        symlink(program::binary("gatehouse")?, home.join("bin/gatehouse"))?;
        symlink(&self.kubectl, home.join("bin/kubectl"))?;
        std::fs::copy(&self.hosts, home.join("hosts"))?;
        std::fs::copy(&self.ca, home.join("ca.pem"))?;
        Ok(Self {
            kubeconfig: home.join("kubeconfig"),
            hosts: home.join("hosts"),
            home,
            ..self.clone()
        })
    }

    /// Replaces `gatehouse` in the home directory that [`Person::at_new_home`] has created.
    ///
    /// # Errors
    /// If there is no such directory.
    pub fn install_client(&self, binary: &Path) -> Result<()> {
        let installed = self.home.join("bin/gatehouse");
        std::fs::remove_file(&installed)?;
        std::fs::copy(binary, installed)?;
        Ok(())
    }

    /// The home directory.
    #[must_use]
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Makes a name resolve on this person's machine.
    ///
    /// # Errors
    /// If the hosts file cannot be written.
    pub fn resolve(&self, name: &str, address: IpAddr) -> Result<()> {
        let known = std::fs::read_to_string(&self.hosts)?;
        folder::write(&self.hosts, format!("{known}{address} {name}\n"))
    }

    /// A shell script in the home directory, which may take as long as an order.
    pub fn shell(&self, script: &str) -> Tool {
        self.tool("sh", &["-ec", script]).patience(PATIENCE)
    }

    fn tool(&self, client: &str, arguments: &[&str]) -> Tool {
        let path = format!(
            "{}/bin:{}",
            self.home.display(),
            std::env::var("PATH").unwrap_or_default()
        );
        Tool::new("unshare")
            .args(self.line(client, arguments))
            .environment("PATH", &path)
            .environment("XDG_CONFIG_HOME", "")
            .environment("NO_PROXY", "*")
            .environment("KUBECONFIG", &self.kubeconfig.to_string_lossy())
            .environment("HOME", &self.home.to_string_lossy())
            .namespace(Some(&self.namespace))
            .folder(&self.home)
    }

    /// The same, and insists that it succeeds; gives its standard output.
    ///
    /// # Errors
    /// If it fails, with what it said.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.kubectl_with(arguments, "")
    }

    /// The same with something to read.
    ///
    /// # Errors
    /// As [`Person::kubectl`].
    pub fn kubectl_with(&self, arguments: &[&str], input: &str) -> Result<String> {
        let output = self.try_kubectl(arguments, input)?;
        anyhow::ensure!(
            output.status.success(),
            "kubectl {} ended with {}:\n{}{}",
            arguments.join(" "),
            output.status,
            output.stdout,
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Repeats a script in a pod until it succeeds, and returns its trimmed output.
    ///
    /// # Errors
    /// On timeout, with the cluster's recent events.
    pub fn in_pod(&self, pod: &str, script: &str) -> Result<String> {
        let output = wait::until_ok(pod, || {
            self.kubectl(&["exec", pod, "--", "sh", "-ec", script])
        });
        Ok(output
            .with_context(|| self.kubectl(&["get", "events,pods,pv"]).unwrap_or_default())?
            .trim()
            .to_owned())
    }

    /// Waits until `kubectl rollout status` with these arguments succeeds.
    ///
    /// # Errors
    /// On timeout, with what kubectl said last.
    pub fn wait_for_rollout(&self, arguments: &[&str]) -> Result<()> {
        let status = [&["rollout", "status", "--timeout=60s"], arguments].concat();
        wait::until_ok("a rollout to complete", || self.kubectl(&status)).map(drop)
    }

    /// A `kubectl` that goes on until it is ended.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(&self, name: &str, arguments: &[&str]) -> Result<Process> {
        let mut command = Command::new("unshare");
        let kubectl = self.kubectl.to_str().context("a path that is no UTF-8")?;
        command
            .args(self.line(kubectl, arguments))
            .env("KUBECONFIG", &self.kubeconfig)
            .env("HOME", &self.home)
            .current_dir(&self.home);
        Process::start(name, command, Some(&self.namespace), &self.home)
    }

    /// GET of a page of the cluster's applications: status and body.
    ///
    /// # Errors
    /// If curl cannot be run.
    pub fn get(&self, url: &str) -> Result<String> {
        self.curl(&[url])
    }

    /// POST of an order to one of them, answered alike.
    ///
    /// # Errors
    /// As [`Person::get`].
    pub fn post(&self, url: &str) -> Result<String> {
        self.curl(&["--data", "order=1", url])
    }

    /// As [`Person::get`], with any arguments of curl.
    ///
    /// # Errors
    /// If curl cannot run.
    pub fn curl(&self, request: &[&str]) -> Result<String> {
        let ca = self.ca.to_string_lossy();
        let arguments = [
            "--silent",
            "--show-error",
            "--max-time",
            "10",
            "--cacert",
            &ca,
        ];
        let status = ["--write-out", " %{http_code}"];
        let line = self.line("curl", &[&arguments[..], &status, request].concat());
        Tool::new("unshare")
            .args(line)
            .namespace(Some(&self.namespace))
            .patience(Duration::from_secs(20))
            .run()
            .map(|output| output.stdout + &output.stderr)
    }
}
