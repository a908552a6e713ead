//! Debian's Keystone, Nova, Neutron, Glance, Cinder and Placement, on the loopback of a namespace. `tests/host/openstack.sh` installs them.
//!
//! Nova's fake driver stands in for the hypervisors `a1`, `a2`, `b1` and `c1`, in the zones `a`, `b` and `c`. The project
//! `platform` has the user `broker`, and may use the image `debian-13` and the network `nodes`.

mod disks;
mod guests;
mod message;
mod provider;
mod proxy;
mod scripted;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

pub use self::guests::Guests;
pub use self::message::Message;
pub use self::provider::{Call, Provider, Sdk};
pub use self::proxy::{Fault, Proxy};
pub use self::scripted::ScriptedCloud;
use crate::folder::Folder;
use crate::hosts::namespace::Namespace;
use crate::process::Process;
use crate::tool::Tool;
use crate::{program, wait};

/// The password of the user `broker`.
pub const PASSWORD: &str = "password-of-the-broker";

/// A dozen Python programs start, in about a minute where nothing else runs.
const START_TIMEOUT: Duration = Duration::from_mins(10);

/// A service's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// Identity.
    Keystone,
    /// Compute.
    Nova,
    /// Networking.
    Neutron,
    /// Images.
    Glance,
    /// The hypervisors' resources.
    Placement,
    /// Volumes.
    Cinder,
}

impl Api {
    const ALL: [Self; 6] = [
        Self::Keystone,
        Self::Nova,
        Self::Neutron,
        Self::Glance,
        Self::Placement,
        Self::Cinder,
    ];

    fn port(self) -> u16 {
        self.location().0
    }

    fn location(self) -> (u16, &'static str) {
        match self {
            Self::Keystone => (5000, "/v3"),
            Self::Nova => (8774, "/v2.1"),
            Self::Neutron => (9696, "/v2.0"),
            Self::Glance => (9292, "/v2"),
            Self::Placement => (8778, ""),
            Self::Cinder => (8776, "/v3"),
        }
    }
}

/// The running cloud.
#[derive(Debug)]
pub struct OpenStack {
    /// The administrator, in a project of its own.
    pub admin: User,
    /// The user `broker`, a member of the project `platform`.
    pub member: User,
    root: PathBuf,
    services: Services,
}

/// Somebody who is logged in, and calls the services directly.
#[derive(Clone, Debug)]
pub struct User {
    /// Its own ID.
    pub id: String,
    /// Its project's ID.
    pub project: String,
    token: String,
    namespace: Namespace,
}

#[derive(Debug)]
struct Services {
    process: Process,
    folder: Folder,
}

impl OpenStack {
    /// Starts the services with empty databases, and waits until servers can be created.
    ///
    /// # Errors
    /// If their root is missing, or one does not start.
    pub fn start(namespace: &Namespace) -> Result<Self> {
        let root = program::build_folder()?.join("hosts/openstack");
        ensure!(
            root.is_dir(),
            "{} is missing: run `./x download openstack`",
            root.display()
        );
        let folder = Folder::new("openstack")?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("host/openstack/enter.sh");
        let mut command = Command::new(script);
        command.arg(&root).arg("serve").arg(folder.path());
        let process = Process::start("services", command, Some(namespace), folder.path())?;
        let mut services = Services { process, folder };
        let ready = services.folder.path().join("ready");
        let waited = wait::until("OpenStack to start", START_TIMEOUT, || {
            (ready.exists() || services.process.ended().is_some()).then_some(())
        });
        ensure!(
            ready.exists(),
            "OpenStack has not started ({waited:?}):\n{}{}",
            services.process.log(),
            services.errors()
        );
        Ok(Self {
            admin: User::log_in(namespace, "admin", "admin", "admin")?,
            member: User::log_in(namespace, "broker", PASSWORD, "platform")?,
            root,
            services,
        })
    }

    /// The servers of the project `platform`, with the fields that only an administrator sees, such as the user data.
    ///
    /// # Errors
    /// If Nova fails.
    pub fn servers(&self, name: &str) -> Result<Vec<Value>> {
        // The name is a regular expression. Servers that are not scheduled yet are listed only to their own project or with `all_tenants`.
        let path = format!("/servers/detail?all_tenants=1&name=%5E{name}%24");
        self.admin.list(Api::Nova, &path, "servers")
    }

    /// The ports of this name.
    ///
    /// # Errors
    /// If Neutron fails.
    pub fn ports(&self, name: &str) -> Result<Vec<Value>> {
        self.admin
            .list(Api::Neutron, &format!("/ports?name={name}"), "ports")
    }

    /// The volumes of this name in the project `platform`.
    ///
    /// # Errors
    /// If Cinder fails.
    pub fn volumes(&self, name: &str) -> Result<Vec<Value>> {
        let path = format!("/volumes/detail?name={name}");
        self.member.list(Api::Cinder, &path, "volumes")
    }

    /// All volumes of the platform's project.
    ///
    /// # Errors
    /// If Cinder fails.
    pub fn all_volumes(&self) -> Result<Vec<Value>> {
        self.member
            .list(Api::Cinder, "/volumes/detail?sort=id", "volumes")
    }

    /// Runs a shell script beside the services. `/run/NAME.pid` identifies each, and `mariadb` reaches their databases.
    ///
    /// # Errors
    /// If it fails.
    pub fn run(&self, script: &str) -> Result<String> {
        let first = self.services.first_process()?;
        Tool::new("nsenter")
            .args(["--target", &first, "--mount", "--pid", "--root", "--wd"])
            .args(["sh", "-ec", script])
            .succeed()
    }

    /// The directory with Debian 13's packages of the SDK and its dependencies.
    #[must_use]
    pub fn sdk_packages(&self) -> PathBuf {
        self.root.join("trixie/srv/sdk")
    }
}

impl User {
    fn log_in(namespace: &Namespace, name: &str, password: &str, project: &str) -> Result<Self> {
        let domain = json!({"id": "default"});
        let user = json!({"name": name, "password": password, "domain": domain});
        let body = json!({"auth": {
            "identity": {"methods": ["password"], "password": {"user": user}},
            "scope": {"project": {"name": project, "domain": domain}},
        }});
        let request = Message::request("POST", "/v3/auth/tokens", &body);
        let response = namespace.run(|| request.send_to(Api::Keystone))?;
        let token = &response.json()?["token"];
        let id = |of: &str| token[of]["id"].as_str().map(str::to_owned);
        Ok(Self {
            id: id("user").context("the token has no user")?,
            project: id("project").context("the token has no project")?,
            token: response.header("x-subject-token").context("no token")?,
            namespace: namespace.clone(),
        })
    }

    /// Sends a request, without a body if that is `null`, and returns the response's body.
    ///
    /// # Errors
    /// Unless it succeeds.
    pub fn send(&self, method: &str, api: Api, path: &str, body: Value) -> Result<Value> {
        let mut request = Message::request(method, &format!("{}{path}", api.location().1), &body);
        request.set_header("x-auth-token", &self.token);
        request.set_header(
            "openstack-api-version",
            "compute 2.61, placement 1.12, volume 3.0",
        );
        let response = self.namespace.run(|| request.send_to(api))?;
        response.json().with_context(|| format!("{method} {path}"))
    }

    /// As [`User::send`], with `GET`.
    ///
    /// # Errors
    /// Unless it succeeds.
    pub fn get(&self, api: Api, path: &str) -> Result<Value> {
        self.send("GET", api, path, Value::Null)
    }

    /// Creates an object of a kind such as `port`, and returns its ID.
    ///
    /// # Errors
    /// Unless it succeeds.
    pub fn create(&self, api: Api, kind: &str, fields: Value) -> Result<String> {
        let path = format!("/{}s", kind.replace('_', "-"));
        let created = self.send("POST", api, &path, json!({kind: fields}))?;
        Ok(created[kind]["id"].as_str().context("no ID")?.to_owned())
    }

    /// Every page of a collection. The path must have a query.
    ///
    /// # Errors
    /// If a request fails.
    pub fn list(&self, api: Api, path: &str, collection: &str) -> Result<Vec<Value>> {
        let (mut items, mut marker) = (Vec::new(), String::new());
        loop {
            let page = self.get(api, &format!("{path}{marker}"))?;
            let found = page[collection].as_array().context("no collection")?;
            items.extend(found.iter().cloned());
            let links = page[format!("{collection}_links")].as_array();
            let has_next = links.into_iter().flatten().any(|it| it["rel"] == "next");
            match found.last().and_then(|it| it["id"].as_str()) {
                Some(last) if has_next => marker = format!("&marker={last}"),
                _ => return Ok(items),
            }
        }
    }
}

impl Services {
    /// Our ID for the first process of their PID namespace.
    fn first_process(&self) -> Result<String> {
        let pid = self.process.pid();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        Ok(children.trim().to_owned())
    }

    /// The last errors in each service's log, without their stack traces.
    fn errors(&self) -> String {
        let script = r"grep -E ' (ERROR|CRITICAL) \S+ \[' *.log | cut -c -400 | tail -n 30";
        let grep = Tool::new("sh").args(["-c", script]);
        let errors = grep.folder(self.folder.path()).succeed();
        errors.unwrap_or_default()
    }
}

impl Drop for Services {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- OpenStack's errors ---\n{}", self.errors());
        }
        let first = self.first_process().unwrap_or_default();
        self.process.crash();
        // It ends after all others, which write to the folder until then.
        let _ = wait::until_true("OpenStack to end", || {
            let status = fs::read_to_string(format!("/proc/{first}/status"));
            status.ok().is_none_or(|it| it.contains("State:\tZ"))
        });
    }
}
