//! Runs `provisioner openstack` as a broker does, in a root with one of Debian's SDKs.
//!
//! `GATEHOUSE_OPENSTACK_PROVIDER` names a directory of Python sources to run in its place, without a build.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::{Fault, Message, OpenStack, PASSWORD, Proxy};
use crate::folder::{self, Folder};
use crate::hosts::namespace::Namespace;
use crate::process::Process;
use crate::tool::Output;
use crate::{program, wait};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../provisioner/openstack");
const TIMEOUT: Duration = Duration::from_mins(10);

/// `$0` is the root, `$1` the call's folder, `$2` the program or its sources, and the rest the command.
const ENTER: &str = r#"
    root=$0 folder=$1 program=$2
    shift 2
    mount -t tmpfs tmpfs "$root/tmp"
    mount -t proc proc "$root/proc"
    mount --bind "$folder" "$root/mnt"
    if [ -d "$program" ]; then mkdir "$root/tmp/program"; else : >"$root/tmp/program"; fi
    mount --bind "$program" "$root/tmp/program"
    exec env -i PATH=/usr/sbin:/usr/bin chroot "$root" "$@" <"$folder/request" >"$folder/response"
"#;

/// A release of python3-openstacksdk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sdk {
    /// 0.101, on Python 3.11.
    Debian12,
    /// 4.4, on Python 3.13.
    Debian13,
}

/// The provider's files, and the proxy through which it reaches the cloud.
pub struct Provider {
    /// The content of `openstack.yaml`.
    pub settings: Value,
    /// The content of `clouds.yaml`.
    pub clouds: String,
    /// The SDK of later calls.
    pub sdk: Sdk,
    /// The proxy.
    pub proxy: Proxy,
    root: PathBuf,
    namespace: Namespace,
}

/// A running call. It is killed when it is dropped.
#[derive(Debug)]
pub struct Call {
    process: Process,
    folder: Folder,
}

impl OpenStack {
    /// A provider with the least settings, whose requests meet this script.
    ///
    /// # Errors
    /// If its proxy does not start.
    pub fn provider(
        &self,
        script: impl Fn(&mut Message) -> Fault + Send + Sync + 'static,
    ) -> Result<Provider> {
        let proxy = Proxy::start(self, Ipv4Addr::LOCALHOST.into(), script)?;
        Ok(Provider {
            settings: json!({"clouds": "/mnt/clouds.yaml", "owner": "k8s.example.org", "image": "debian-13", "network": "nodes"}),
            clouds: proxy.clouds_file(),
            sdk: Sdk::Debian13,
            proxy,
            root: self.root.clone(),
            namespace: self.admin.namespace.clone(),
        })
    }
}

impl Proxy {
    /// A `clouds.yaml` that leads here, with the password of the user `broker`.
    #[must_use]
    pub fn clouds_file(&self) -> String {
        let auth = json!({
            "auth_url": self.auth_url(),
            "username": "broker",
            "password": PASSWORD,
            "project_name": "platform",
            "user_domain_name": "Default",
            "project_domain_name": "Default",
        });
        json!({"clouds": {"test": {"auth": auth, "region_name": "one"}}}).to_string()
    }
}

impl Provider {
    /// Starts a call.
    ///
    /// # Errors
    /// If the provisioner is not built.
    pub fn start(&self, verb: &str, request: &Value) -> Result<Call> {
        let folder = Folder::new("provider")?;
        let path = folder.path();
        folder::write(&path.join("request"), request.to_string())?;
        folder::write(&path.join("openstack.yaml"), self.settings.to_string())?;
        folder::write_secret(&path.join("clouds.yaml"), &self.clouds)?;
        let root = match self.sdk {
            Sdk::Debian12 => self.root.clone(),
            Sdk::Debian13 => self.root.join("trixie"),
        };
        // The provisioner turns the report of `check` into text, so that verb runs from the sources.
        let sources = std::env::var_os("GATEHOUSE_OPENSTACK_PROVIDER")
            .or_else(|| (verb == "check").then(|| SOURCES.into()));
        let (program, words) = match sources {
            Some(sources) => (sources.into(), "python3 -I -B /tmp/program"),
            None => (
                program::binary("provisioner")?,
                "/tmp/program openstack --file",
            ),
        };
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-ec", ENTER]);
        command.args([&root, path, &program]).args(words.split(' '));
        command.args(["/mnt/openstack.yaml", verb]);
        let process = Process::start(verb, command, Some(&self.namespace), path)?;
        Ok(Call { process, folder })
    }

    /// Runs a call to its end, whatever that is.
    ///
    /// # Errors
    /// As [`Provider::start`] and [`Call::finish`].
    pub fn run(&self, verb: &str, request: &Value) -> Result<Output> {
        self.start(verb, request)?.finish()
    }

    /// Runs a call that must succeed, and returns its response.
    ///
    /// # Errors
    /// If it fails.
    pub fn succeed(&self, verb: &str, request: &Value) -> Result<Value> {
        self.start(verb, request)?.succeed()
    }
}

impl Call {
    /// Whether it has ended.
    pub fn has_ended(&mut self) -> bool {
        self.process.ended().is_some()
    }

    /// Kills its process group, as the broker does.
    pub fn kill(&mut self) {
        // Not reaped yet, so the ID is still its own.
        if !self.has_ended() {
            let group = Pid::from_raw(self.process.pid().cast_signed());
            let _ = killpg(group, Signal::SIGKILL);
        }
        self.process.crash();
    }

    /// Waits for its end.
    ///
    /// # Errors
    /// On timeout; or if it has crashed, or has printed a secret.
    pub fn finish(mut self) -> Result<Output> {
        let status = wait::until("the provider to end", TIMEOUT, || self.process.ended())?;
        let stdout = fs::read_to_string(self.folder.path().join("response")).unwrap_or_default();
        let stderr = self.process.log();
        // The last one is `#cloud-config` in Base64.
        for text in ["Traceback", PASSWORD, "#cloud-config", "I2Nsb3VkLWNvbmZp"] {
            let is_printed = stdout.contains(text) || stderr.contains(text);
            ensure!(!is_printed, "it has printed {text}:\n{stdout}{stderr}");
        }
        Ok(Output {
            status,
            stdout,
            stderr,
        })
    }

    /// Waits for its response.
    ///
    /// # Errors
    /// As [`Call::finish`], and if it fails.
    pub fn succeed(self) -> Result<Value> {
        let output = self.finish()?;
        let Output { status, stderr, .. } = &output;
        ensure!(status.success(), "the provider failed ({status}): {stderr}");
        Ok(serde_json::from_str(&output.stdout)?)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.kill();
    }
}
