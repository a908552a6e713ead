//! The proxies that Gatehouse is compared with. `./x bench` unpacks them into a root directory of their own.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::hosts::namespace::Namespace;
use crate::process::Process;
use crate::servers::nginx::temporary_files;
use crate::tool::Tool;
use crate::{folder, wait};

const CADDY: &str = "caddy/caddy";

/// Debian testing's NGINX, HAProxy, Knot, curl and dnsperf with their libraries, and Caddy.
#[derive(Clone, Debug)]
pub struct Peers {
    root: PathBuf,
}

impl Peers {
    /// Finds the root directory in `GATEHOUSE_PEERS`.
    ///
    /// # Errors
    /// If that variable is not set.
    pub fn find() -> Result<Self> {
        let root = std::env::var_os("GATEHOUSE_PEERS");
        let root =
            root.context("GATEHOUSE_PEERS is not set; run this benchmark with `./x bench`")?;
        Ok(Self { root: root.into() })
    }

    /// A path in the root directory.
    #[must_use]
    pub fn file(&self, path: &str) -> PathBuf {
        self.root.join(path)
    }

    /// Caddy's binary.
    #[must_use]
    pub fn caddy(&self) -> PathBuf {
        self.file(CADDY)
    }

    /// Runs one of Debian's peers with its own dynamic loader and libraries instead of this machine's.
    #[must_use]
    pub fn command(&self, name: &str) -> Command {
        self.command_of(&format!("usr/sbin/{name}"))
    }

    /// The same for a program at this path in the root directory.
    #[must_use]
    pub fn command_of(&self, path: &str) -> Command {
        let mut command = Command::new(self.file("loader"));
        // The machine's configuration may choose other key exchange groups.
        command.env("OPENSSL_CONF", "/dev/null");
        command.arg("--library-path").arg(self.file("libraries"));
        command.arg(self.file(path));
        command
    }

    /// The same for a program that runs to its end.
    #[must_use]
    pub fn tool(&self, path: &str) -> Tool {
        let command = self.command_of(path);
        let tool = Tool::new(&command.get_program().to_string_lossy());
        tool.args(command.get_args())
            .environment("OPENSSL_CONF", "/dev/null")
    }

    /// The version of one of Debian's peers and of its OpenSSL, which it prints when given `flag`.
    ///
    /// # Errors
    /// If it does not run, or prints something else.
    pub fn version(&self, name: &str, flag: &str) -> Result<String> {
        let output = self.command(name).arg(flag).output();
        let output = output.with_context(|| format!("cannot run {name}"))?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        let version = text.split_whitespace().nth(2);
        let openssl = text.split("OpenSSL ").nth(1);
        let openssl = openssl.and_then(|it| it.split(' ').next());
        let (version, openssl) = version.zip(openssl).with_context(|| text.clone())?;
        Ok(format!("{version} with OpenSSL {openssl}"))
    }

    /// Caddy's version.
    ///
    /// # Errors
    /// If it does not run.
    pub fn caddy_version(&self) -> Result<String> {
        let output = Command::new(self.caddy()).arg("version").output();
        let text = String::from_utf8(output.context("cannot run Caddy")?.stdout)?;
        let version = text.split_whitespace().next();
        Ok(version.context("Caddy printed no version")?.to_owned())
    }

    /// Starts NGINX with this content of its `http` block, and waits until it listens. Relative paths start at `home`.
    ///
    /// # Errors
    /// If NGINX rejects the configuration.
    pub fn start_nginx(&self, host: &Namespace, home: &Path, http: &str) -> Result<Process> {
        let temporary = temporary_files(home);
        let configuration =
            format!("daemon off;\npid nginx.pid;\nevents {{}}\nhttp {{\n{temporary}\n{http}\n}}\n");
        self.start_nginx_with(host, home, &configuration)
    }

    /// As [`Self::start_nginx`], with a whole configuration. That must have `daemon off`, and `nginx.pid` in `home` as its PID file.
    ///
    /// # Errors
    /// If NGINX rejects the configuration.
    pub fn start_nginx_with(
        &self,
        host: &Namespace,
        home: &Path,
        configuration: &str,
    ) -> Result<Process> {
        folder::write(&home.join("nginx.conf"), configuration)?;
        let mut command = self.command("nginx");
        // A single process has one CPU clock, and leaves no worker behind if it is killed.
        command.args(["-g", "user root; master_process off;", "-e", "stderr"]);
        command.args(["-c", "nginx.conf", "-p"]).arg(home);
        let mut process = Process::start("nginx", command, Some(host), home)?;
        // NGINX opens its sockets before it writes the file.
        wait::until_true("NGINX to write its PID file", || {
            process.ended().is_some() || home.join("nginx.pid").exists()
        })?;
        if let Some(status) = process.ended() {
            bail!("NGINX did not start ({status}):\n{}", process.log());
        }
        Ok(process)
    }
}
