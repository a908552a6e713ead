//! A tenant that calls the Open Service Broker API with curl.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::{BROKER, ROOT};
use crate::cluster::provisioned::{PATIENCE, Person};
use crate::cluster::wait;
use crate::folder;
use crate::hosts::namespace::Host;
use crate::tool::Tool;

const SERVICE: &str = "gatehouse-kubernetes";

/// An account of the broker.
#[derive(Clone, Debug)]
pub struct Tenant {
    /// The name of the account and of its tenant.
    pub name: &'static str,
    /// The pause between two polls of an operation.
    pub poll_interval: Duration,
    /// How long an operation may take.
    pub timeout: Duration,
    pub(super) machine: Host,
    home: PathBuf,
}

/// A call of the API.
#[derive(Clone, Debug)]
pub struct Request {
    method: &'static str,
    /// Below `/v2/`.
    path: String,
    query: String,
    body: Option<Value>,
    /// Whether it starts or polls a deletion.
    is_deletion: bool,
}

/// The broker's response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: Value,
}

impl Tenant {
    pub(super) fn new(name: &'static str, machine: &Host, home: &Path) -> Self {
        Self {
            name,
            poll_interval: Duration::from_secs(1),
            timeout: PATIENCE,
            machine: machine.clone(),
            home: home.to_owned(),
        }
    }

    /// Writes its files for curl.
    pub(super) fn configure(&self, address: IpAddr, password: &str) -> Result<()> {
        let name = self.name;
        let login = format!("default login {name} password {password}\n");
        folder::write_secret(&self.home.join(format!("{name}.netrc")), login)?;
        let config = format!(
            r#"netrc-file = {name}.netrc
header = "X-Broker-API-Version: 2.17"
cacert = {ROOT}
resolve = {BROKER}:443:{address}
no-progress-meter
write-out = " %{{http_code}}\n"
"#
        );
        folder::write(&self.curlrc(), config)
    }

    /// Gives `person` the file `password`, and logs in with `gatehouse`. `address` is the broker's.
    ///
    /// # Errors
    /// If the login fails.
    pub fn log_in(&self, person: &Person, address: IpAddr) -> Result<()> {
        let name = self.name;
        let netrc = std::fs::read_to_string(self.home.join(format!("{name}.netrc")))?;
        folder::write_secret(
            &person.home().join("password"),
            netrc.rsplit(' ').next().unwrap_or_default(),
        )?;
        person.resolve(BROKER, address)?;
        let login = format!(
            "gatehouse login {BROKER} --ca ca.pem --account {name} --password-stdin <password"
        );
        person.shell(&login).succeed().map(drop)
    }

    /// The file with the options of all its requests.
    #[must_use]
    pub fn curlrc(&self) -> PathBuf {
        self.home.join(format!("{}.curlrc", self.name))
    }

    /// The command that sends a request.
    #[must_use]
    pub fn curl(&self, request: &Request) -> Tool {
        let mut curl = Tool::new("curl").args(["-K", &format!("{}.curlrc", self.name)]);
        if request.method != "GET" {
            curl = curl.args(["-X", request.method]);
        }
        let Request { path, query, .. } = request;
        curl = curl.args([format!("https://{BROKER}/v2/{path}{query}")]);
        if let Some(body) = &request.body {
            curl = curl.args(["--json", &body.to_string()]);
        }
        curl.folder(&self.home)
            .namespace(Some(&self.machine.namespace))
    }

    /// Sends a request.
    ///
    /// # Errors
    /// If there is no response in JSON.
    pub fn send(&self, request: &Request) -> Result<Response> {
        let output = self.curl(request).succeed()?;
        let (body, status) = output.rsplit_once(' ').context("curl printed no status")?;
        Ok(Response {
            status: status.trim().parse()?,
            body: serde_json::from_str(body)
                .with_context(|| format!("the response is not JSON: {output}"))?,
        })
    }

    /// Sends a request, and waits until its operation has succeeded. Returns the first response.
    ///
    /// # Errors
    /// If the request is not accepted, or its operation fails.
    pub fn complete(&self, request: &Request) -> Result<Response> {
        let response = self.send(request)?;
        // A quick bind or unbind has no operation.
        let quick_status = if request.is_deletion { 200 } else { 201 };
        if request.path.contains("/service_bindings/") && response.status == quick_status {
            return Ok(response);
        }
        let accepted = response.with_status(202)?;
        self.follow(&request.last_operation(&accepted)?, |_| {})?;
        Ok(accepted)
    }

    /// Repeats a [`Request::last_operation`] until the operation has succeeded, and reports each new description.
    ///
    /// # Errors
    /// If the operation fails or times out.
    pub fn follow(&self, poll: &Request, mut report: impl FnMut(&str)) -> Result<()> {
        let began = Instant::now();
        let mut reported = String::new();
        loop {
            thread::sleep(self.poll_interval);
            let response = self.send(poll)?;
            // A deletion may end with this status.
            if poll.is_deletion && response.status == 410 {
                return Ok(());
            }
            let response = response.with_status(200)?;
            let description = response.text("/description")?;
            if description != reported {
                report(description);
                description.clone_into(&mut reported);
            }
            match response.text("/state")? {
                "succeeded" => return Ok(()),
                "in progress" if began.elapsed() < self.timeout => {}
                state => bail!("{} is {state}: {description}", poll.path),
            }
        }
    }

    pub(super) fn wait_for_broker(&self) -> Result<()> {
        let catalog = Request::get("catalog");
        wait::until_ok("the broker", || self.send(&catalog)?.with_status(200)).map(drop)
    }
}

/// An `object` is `INSTANCE` or `INSTANCE/service_bindings/BINDING`.
impl Request {
    /// Reads a path below `/v2/`.
    #[must_use]
    pub fn get(path: &str) -> Self {
        Self {
            method: "GET",
            path: path.to_owned(),
            query: String::new(),
            body: None,
            is_deletion: false,
        }
    }

    /// Reads an object.
    #[must_use]
    pub fn fetch(object: &str) -> Self {
        Self::get(&format!("service_instances/{object}"))
    }

    /// Orders a cluster. The account decides the tenant, but the specification requires both GUIDs.
    #[must_use]
    pub fn order(instance: &str, plan: &str, parameters: Option<Value>) -> Self {
        let mut body = json!({"plan_id": plan, "organization_guid": "-", "space_guid": "-"});
        if let Some(parameters) = parameters {
            body["parameters"] = parameters;
        }
        Self::change("PUT", instance, body)
    }

    /// Changes the number of a cluster's workers.
    #[must_use]
    pub fn scale(instance: &str, workers: usize) -> Self {
        let body = json!({"parameters": {"workers": workers}});
        Self::change("PATCH", instance, body)
    }

    /// Changes the size of a cluster's workers.
    #[must_use]
    pub fn resize(instance: &str, size: &str) -> Self {
        Self::change("PATCH", instance, json!({"parameters": {"size": size}}))
    }

    /// Changes any of a cluster's parameters.
    #[must_use]
    pub fn update(instance: &str, parameters: &Value) -> Self {
        Self::change("PATCH", instance, json!({"parameters": parameters}))
    }

    /// Creates a binding.
    #[must_use]
    pub fn bind(object: &str, plan: &str) -> Self {
        Self::change("PUT", object, json!({"plan_id": plan}))
    }

    /// Deletes an object.
    #[must_use]
    pub fn delete(object: &str, plan: &str) -> Self {
        Self {
            method: "DELETE",
            is_deletion: true,
            query: format!("?accepts_incomplete=true&service_id={SERVICE}&plan_id={plan}"),
            ..Self::fetch(object)
        }
    }

    /// Polls the operation that this request has started.
    ///
    /// # Errors
    /// If its response names none.
    pub fn last_operation(&self, accepted: &Response) -> Result<Self> {
        Ok(Self {
            query: format!("?operation={}", accepted.text("/operation")?),
            is_deletion: self.is_deletion,
            ..Self::get(&format!("{}/last_operation", self.path))
        })
    }

    /// Any request with a body.
    #[must_use]
    pub fn change(method: &'static str, object: &str, mut body: Value) -> Self {
        body["service_id"] = json!(SERVICE);
        Self {
            method,
            query: "?accepts_incomplete=true".to_owned(),
            body: Some(body),
            ..Self::fetch(object)
        }
    }
}

impl Response {
    /// Itself, if it has this status.
    ///
    /// # Errors
    /// If it has another.
    pub fn with_status(self, wanted: u16) -> Result<Self> {
        let (status, description) = (self.status, &self.body["description"]);
        ensure!(
            status == wanted,
            "status {status}, not {wanted}: {description}"
        );
        Ok(self)
    }

    /// The string at a JSON pointer.
    ///
    /// # Errors
    /// If there is none.
    pub fn text(&self, pointer: &str) -> Result<&str> {
        let text = self.body.pointer(pointer).and_then(Value::as_str);
        text.with_context(|| format!("the response ({}) has no {pointer}", self.status))
    }

    /// The name that the broker gave the ordered cluster.
    ///
    /// # Errors
    /// If this is not the response to an order.
    pub fn cluster(&self) -> Result<String> {
        self.text("/metadata/attributes/cluster").map(str::to_owned)
    }
}
