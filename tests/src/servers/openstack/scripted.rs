//! A scripted Keystone, Nova, Neutron, Glance and Cinder in one server, for the provider's quick tests.
//!
//! Like the real services, it accepts any number of objects with one name. It lists one object on each page, and ignores filters
//! other than `status`, as Nova does with those that it does not allow.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use super::proxy::refusal;
use super::{Fault, Message};

const PROJECT: &str = "platform";

/// The server. It runs until the test's process ends.
pub struct ScriptedCloud {
    address: SocketAddr,
    objects: Arc<Mutex<Objects>>,
}

/// The cloud's objects by the name of their collection, the oldest first.
struct Objects {
    collections: BTreeMap<String, Vec<Value>>,
    created: u8,
    created_servers: usize,
}

impl ScriptedCloud {
    /// Listens on loopback. The script chooses the fault of each request.
    ///
    /// # Errors
    /// If it cannot listen.
    pub fn start(mut script: impl FnMut(&Message) -> Fault + Send + 'static) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let objects = Arc::new(Mutex::new(Objects::new()?));
        let served = Arc::clone(&objects);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mut objects = served.lock().expect("no panic");
                objects
                    .serve(client, &mut script)
                    .expect("a request is served");
            }
        });
        Ok(Self { address, objects })
    }

    /// A `clouds.yaml` that leads here.
    #[must_use]
    pub fn clouds_file(&self) -> String {
        let auth = json!({
            "auth_url": format!("http://{}/v3", self.address),
            "application_credential_id": "broker",
            "application_credential_secret": "secret",
        });
        let cloud =
            json!({"auth_type": "v3applicationcredential", "auth": auth, "region_name": "one"});
        json!({"clouds": {"test": cloud}}).to_string()
    }

    /// How many servers have been created, including deleted ones.
    #[must_use]
    pub fn created_servers(&self) -> usize {
        self.objects.lock().expect("no panic").created_servers
    }

    /// Replaces a collection. That of `services` is the catalog.
    pub fn set(&self, collection: &str, objects: Vec<Value>) {
        *self.objects.lock().expect("no panic").of(collection) = objects;
    }

    /// The objects of a collection, such as `servers`.
    #[must_use]
    pub fn all(&self, collection: &str) -> Vec<Value> {
        self.objects
            .lock()
            .expect("no panic")
            .of(collection)
            .clone()
    }
}

impl Objects {
    fn new() -> Result<Self> {
        let collections = serde_json::from_value(json!({
            "flavors": [
                {"id": "tiny", "name": "tiny", "vcpus": 1, "ram": 512, "disk": 40},
                {"id": "small", "name": "small", "vcpus": 2, "ram": 4096, "disk": 40},
            ],
            "images": [{"id": "image", "status": "active", "min_disk": 0}],
            "networks": [{"id": "network", "subnets": ["subnet"]}],
            "services": [["compute", "v2.1"], ["network", "v2.0"], ["image", "v2"], ["volumev3", "v3"]],
        }))?;
        Ok(Self {
            collections,
            created: 0,
            created_servers: 0,
        })
    }

    fn of(&mut self, collection: &str) -> &mut Vec<Value> {
        self.collections.entry(collection.to_owned()).or_default()
    }

    fn find(&mut self, collection: &str, id: &Value) -> Result<&mut Value> {
        let found = self.of(collection).iter_mut().find(|it| it["id"] == *id);
        found.with_context(|| format!("{collection} has no {id}"))
    }

    fn serve(
        &mut self,
        mut client: TcpStream,
        script: &mut impl FnMut(&Message) -> Fault,
    ) -> Result<()> {
        let request = Message::read(&client)?;
        let fault = script(&request);
        let bytes = match fault {
            Fault::Refuse(status) => refusal(status),
            Fault::LoseRequest => Vec::new(),
            _ => {
                let body = self.respond(&request, client.local_addr()?)?;
                let status = if body.is_null() {
                    "404 Not Found"
                } else {
                    "200 OK"
                };
                let mut response = Message::new(format!("HTTP/1.1 {status}"), body.to_string());
                response.set_header("x-subject-token", "token");
                let version = request.header("openstack-api-version");
                response.set_header("openstack-api-version", &version.unwrap_or_default());
                fault.spoil(response)
            }
        };
        Ok(client.write_all(&bytes)?)
    }

    /// `null` if the object does not exist.
    fn respond(&mut self, request: &Message, address: SocketAddr) -> Result<Value> {
        let (method, rest) = request.line.split_once(' ').context("no method")?;
        let target = rest.trim_end_matches(" HTTP/1.1");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let path = path
            .replace('-', "_")
            .replace("os_server_groups", "server_groups");
        let segments = Vec::from_iter(path.split('/').skip(2));
        Ok(match (method, &segments[..]) {
            ("POST", ["auth", "tokens"]) => token(address, self.of("services")),
            ("GET", ["os_availability_zone"]) => {
                json!({"availabilityZoneInfo": [{"zoneName": "a", "zoneState": {"available": true}}]})
            }
            ("GET", ["os_quota_sets", _]) => json!({"quota_set": {}}),
            ("GET", [collection] | [collection, "detail"]) => self.page(collection, query),
            ("GET", ["flavors", id, "os_extra_specs"]) => {
                let specs = self.find("flavors", &json!(id))?["specs"].as_object();
                json!({"extra_specs": specs.cloned().unwrap_or_default()})
            }
            ("GET", [collection, id]) => self.find(collection, &json!(id)).map_or(
                Value::Null,
                |it| json!({collection.trim_end_matches('s'): it}),
            ),
            ("POST", ["servers", id, "os_volume_attachments"]) => {
                let body: Value = serde_json::from_str(&request.body)?;
                let volume = self.find("volumes", &body["volumeAttachment"]["volumeId"])?;
                ensure!(
                    volume["status"] == "available",
                    "{volume} is attached twice"
                );
                volume["status"] = json!("in-use");
                volume["attachments"] = json!([{"server_id": id}]);
                json!({})
            }
            ("POST", ["volumes", id, "action"]) => {
                let mut body: Value = serde_json::from_str(&request.body)?;
                self.find("volumes", &json!(id))?["size"] = body["os-extend"]["new_size"].take();
                json!({})
            }
            ("POST", [collection]) => self.create(collection, &request.body)?,
            ("DELETE", [collection, id]) => {
                self.of(collection).retain(|it| it["id"] != *id);
                // As Nova does when it fails to delete a server's volume.
                for volume in self
                    .of("volumes")
                    .iter_mut()
                    .filter(|it| it["attachments"][0]["server_id"] == *id)
                {
                    (volume["status"], volume["attachments"]) = (json!("available"), json!([]));
                }
                for port in self
                    .of("ports")
                    .iter_mut()
                    .filter(|it| it["device_id"] == *id)
                {
                    port["device_id"] = json!("");
                }
                json!({})
            }
            _ => bail!("the scripted cloud does not know {}", request.line),
        })
    }

    fn page(&mut self, collection: &str, query: &str) -> Value {
        let parameters = BTreeMap::from_iter(query.split('&').filter_map(|it| it.split_once('=')));
        let mut listed = self.of(collection).iter().filter(|it| {
            let status = parameters.get("status");
            status.is_none_or(|status| it["status"] == *status)
        });
        if let Some(marker) = parameters.get("marker") {
            listed.find(|it| it["id"] == *marker);
        }
        let offset = parameters.get("offset").and_then(|it| it.parse().ok());
        let first = listed.nth(offset.unwrap_or(0));
        let next = first.and_then(|it| it["id"].as_str());
        let link =
            next.map(|id| json!({"rel": "next", "href": format!("http://wrong/?marker={id}")}));
        json!({collection: Vec::from_iter(first), format!("{collection}_links"): Vec::from_iter(link)})
    }

    fn create(&mut self, collection: &str, body: &str) -> Result<Value> {
        let kind = collection.trim_end_matches('s');
        let mut body: Value = serde_json::from_str(body)?;
        let mut object = body[kind].take();
        self.created += 1;
        object["id"] = json!(format!("{:03}", self.created));
        object["project_id"] = json!(PROJECT);
        match kind {
            "server" => {
                self.created_servers += 1;
                object["flavor"] = self.find("flavors", &object["flavorRef"])?.clone();
                object["status"] = json!("ACTIVE");
                object["created"] = json!("2027-01-01T00:00:00Z");
                self.find("ports", &object["networks"][0]["port"])?["device_id"] =
                    object["id"].clone();
                object["group"] = body["os:scheduler_hints"]["group"].take();
                if let Ok(volume) =
                    self.find("volumes", &object["block_device_mapping_v2"][0]["uuid"])
                {
                    volume["status"] = json!("in-use");
                    volume["attachments"] = json!([{"server_id": object["id"]}]);
                }
            }
            "volume" => {
                (object["status"], object["attachments"]) = (json!("available"), json!([]));
                object["created_at"] = json!("2027-01-01T00:00:00.000000");
            }
            "server_group" => object["members"] = json!([]),
            "port" => {
                object["device_id"] = json!("");
                object["fixed_ips"] = json!([{"ip_address": format!("192.0.2.{}", self.created)}]);
            }
            "security_group" => {
                object["created_at"] = json!("2027-01-01T00:00:00Z");
                object["security_group_rules"] = json!([]);
            }
            _ => {
                object["remote_ip_prefix"] = Value::Null;
                let group = self.find("security_groups", &object["security_group_id"])?;
                let rules = group["security_group_rules"].as_array_mut();
                rules
                    .context("the group has no rules")?
                    .push(object.clone());
            }
        }
        self.of(collection).push(object.clone());
        Ok(json!({kind: object}))
    }
}

fn token(address: SocketAddr, services: &[Value]) -> Value {
    let catalog = Vec::from_iter(services.iter().map(|service| {
        let url = format!("http://{address}/{}", service[1].as_str().unwrap_or_default());
        json!({"type": service[0], "endpoints": [{"interface": "public", "region_id": "one", "region": "one", "url": url}]})
    }));
    json!({"token": {"methods": ["application_credential"], "expires_at": "2999-01-01T00:00:00Z", "project": {"id": PROJECT}, "catalog": catalog}})
}
