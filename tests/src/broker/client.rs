//! A client of the Open Service Broker API.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{PASSWORD, World, until};
use crate::ca::Ca;
use crate::clients::http1::{Connection, Response, TlsClient};

/// The catalog's `service_id`.
pub const SERVICE: &str = "gatehouse-kubernetes";

/// Sends requests on one connection, and repeats them while the broker is down.
pub struct Client {
    /// The header lines of every request, each with its line ending.
    pub headers: String,
    tenant: String,
    tls: TlsClient,
    address: SocketAddr,
    connection: Mutex<Option<Connection>>,
    world: Arc<World>,
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// Null if it is not JSON.
    pub body: Value,
}

impl Reply {
    /// The body, if the status is this one.
    #[track_caller]
    pub fn expect(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.body);
        self.body
    }

    /// The cluster's name, from the response to a provision or a fetch.
    #[must_use]
    #[track_caller]
    pub fn cluster(&self) -> String {
        let name = self.body["metadata"]["attributes"]["cluster"].as_str();
        name.unwrap_or_else(|| panic!("{self:?}")).to_owned()
    }
}

impl Client {
    /// A client that trusts `ca`.
    #[must_use]
    pub fn new(ca: &Ca, address: SocketAddr, world: Arc<World>) -> Self {
        let client = Self {
            headers: String::new(),
            tenant: "org".to_owned(),
            tls: TlsClient::new(ca, &[]),
            address,
            connection: Mutex::default(),
            world,
        };
        client.as_account("platform", PASSWORD)
    }

    /// Authenticates as another account.
    #[must_use]
    pub fn as_account(mut self, name: &str, password: &str) -> Self {
        let basic = STANDARD.encode(format!("{name}:{password}"));
        self.headers = format!("Authorization: Basic {basic}\r\nX-Broker-API-Version: 2.17\r\n");
        self
    }

    /// Orders for another organization.
    #[must_use]
    pub fn as_tenant(mut self, organization: &str) -> Self {
        organization.clone_into(&mut self.tenant);
        self
    }

    /// Sends a request once.
    ///
    /// # Errors
    /// If no response arrives.
    pub fn exchange(&self, method: &str, target: &str, body: &str) -> Result<Response> {
        let kept = self.connection.lock();
        let mut kept = kept.unwrap_or_else(PoisonError::into_inner);
        let host = self.address.ip().to_string();
        let mut connection = match kept.take() {
            Some(connection) => connection,
            None => self.tls.connect(self.address, &host)?,
        };
        let response = connection.exchange(format!(
            "{method} {target} HTTP/1.1\r\nHost: {}\r\n{}Content-Length: {}\r\n\r\n{body}",
            self.address,
            self.headers,
            body.len()
        ))?;
        *kept = (!response.closes()).then_some(connection);
        Ok(response)
    }

    /// Closes the connection that is kept for the next request.
    pub fn disconnect(&self) {
        let kept = self.connection.lock();
        *kept.unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Sends a request for `/v2/service_instances/PATH` until a response arrives. A null body is omitted.
    pub fn request(&self, method: &str, path: &str, body: &Value) -> Reply {
        self.send(method, &format!("/v2/service_instances/{path}"), body)
    }

    pub(super) fn send(&self, method: &str, target: &str, body: &Value) -> Reply {
        let body = Some(body).filter(|it| !it.is_null());
        let body = body.map(Value::to_string).unwrap_or_default();
        let response = until(target, || self.exchange(method, target, &body).ok());
        Reply {
            status: response.status,
            body: serde_json::from_slice(&response.body).unwrap_or_default(),
        }
    }

    /// The body of a provision request.
    #[must_use]
    pub fn order(&self, plan: &str, parameters: Value) -> Value {
        json!({
            "service_id": SERVICE,
            "plan_id": plan,
            "organization_guid": self.tenant,
            "space_guid": "space",
            "parameters": parameters,
        })
    }

    /// Orders a cluster.
    pub fn provision(&self, id: &str, plan: &str, parameters: Value) -> Reply {
        let path = format!("{id}?accepts_incomplete=true");
        self.request("PUT", &path, &self.order(plan, parameters))
    }

    /// Orders a cluster, waits for it, and starts to use it. Returns its name.
    #[track_caller]
    pub fn create(&self, id: &str, plan: &str) -> String {
        let name = self.provision(id, plan, json!({})).cluster();
        self.succeeds(id);
        self.start_using(id, &name);
        name
    }

    /// Stores an object in a cluster. From now on, it must not be destroyed without a delete and a backup.
    pub fn start_using(&self, id: &str, cluster: &str) {
        let mut state = self.world.state();
        state.in_use.insert(cluster.to_owned(), id.to_owned());
        state.cluster(cluster).objects.insert(id.to_owned());
    }

    /// Sends an update; `service_id` is added to the body.
    pub fn update(&self, id: &str, mut body: Value) -> Reply {
        body["service_id"] = json!(SERVICE);
        self.request("PATCH", &format!("{id}?accepts_incomplete=true"), &body)
    }

    /// Deletes an instance, or the binding `ID/service_bindings/BINDING`.
    pub fn deprovision(&self, id: &str) -> Reply {
        self.world.state().in_use.retain(|_, it| it != id);
        let path = format!("{id}?accepts_incomplete=true&service_id={SERVICE}&plan_id=any");
        self.request("DELETE", &path, &Value::Null)
    }

    /// Fetches an instance, or another path below `/v2/service_instances/`.
    pub fn fetch(&self, path: &str) -> Reply {
        self.request("GET", path, &Value::Null)
    }

    /// Requests a binding.
    pub fn bind(&self, id: &str, binding: &str, parameters: Value) -> Reply {
        let path = format!("{id}/service_bindings/{binding}?accepts_incomplete=true");
        let body = json!({"service_id": SERVICE, "plan_id": "any", "parameters": parameters});
        self.request("PUT", &path, &body)
    }

    /// Requests a binding, and waits for it.
    #[track_caller]
    pub fn create_binding(&self, id: &str, binding: &str) {
        self.bind(id, binding, json!({}));
        self.succeeds(&format!("{id}/service_bindings/{binding}"));
    }

    /// Polls the latest operation of an instance or a binding until it is over, and returns the last body.
    pub fn wait(&self, id: &str) -> Value {
        self.poll(&format!("{id}/last_operation")).body
    }

    /// Polls the operation in the body of a 202 until it is over.
    pub fn wait_for(&self, id: &str, accepted: &Value) -> Reply {
        let operation = accepted["operation"].as_str().expect("a 202 names it");
        self.poll(&format!("{id}/last_operation?operation={operation}"))
    }

    /// Waits for the latest operation, which must succeed.
    #[track_caller]
    pub fn succeeds(&self, id: &str) {
        let body = self.wait(id);
        assert_eq!(body["state"], "succeeded", "{body}");
    }

    fn poll(&self, path: &str) -> Reply {
        until(path, || {
            Some(self.fetch(path)).filter(|it| it.body["state"] != "in progress")
        })
    }
}
