//! The provider alone: each fault of a cloud by name, and then all of them at random.

mod faults;
mod findings;
mod life;
mod named;
mod placement;
mod seeded;
mod volumes;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use harness::servers::openstack::{Api, Fault, Message, OpenStack, Provider};
use serde_json::{Value, json};

const NO_CAPACITY: i32 = 69;

/// A provider whose requests all pass.
fn direct(cloud: &OpenStack) -> Provider {
    cloud.provider(|_| Fault::None).unwrap()
}

/// A script that applies a fault to the first requests that match.
fn first(
    count: usize,
    fault: Fault,
    matches: impl Fn(&Message) -> bool,
) -> impl Fn(&mut Message) -> Fault {
    let seen = AtomicUsize::new(0);
    move |request| match matches(request) && seen.fetch_add(1, Ordering::SeqCst) < count {
        true => fault,
        false => Fault::None,
    }
}

/// A request for any verb, with a new host key as each of the broker's has. The cluster is the key up to its first dash.
fn request(key: &str, zones: &[&str]) -> Value {
    static SERIAL: AtomicUsize = AtomicUsize::new(0);
    let host_key = format!("ssh-ed25519 AAAA{}", SERIAL.fetch_add(1, Ordering::SeqCst));
    json!({
        "cluster": key.split('-').next(),
        "key": key,
        "id": "unknown",
        "tenant": "acme",
        "role": "worker",
        "size": "small",
        "zones": zones,
        "user_data": format!("#cloud-config\n# {host_key}\n"),
        "host_key": host_key,
    })
}

fn resize_request(key: &str, host: &Value, size: &str) -> Value {
    let mut request = request(key, &[]);
    (request["id"], request["size"]) = (host["id"].clone(), size.into());
    request
}

fn acquire(provider: &Provider, key: &str, zones: &[&str]) -> Value {
    provider.succeed("acquire", &request(key, zones)).unwrap()
}

#[track_caller]
fn assert_fails(provider: &Provider, verb: &str, request: &Value, status: i32, text: &str) {
    let output = provider.run(verb, request).unwrap();
    let reason = output.stderr.lines().last().unwrap_or_default();
    assert!(
        output.status.code() == Some(status) && reason.contains(text),
        "{output:?}"
    );
}

fn id(object: &Value) -> &str {
    object["id"].as_str().unwrap()
}

fn server(cloud: &OpenStack, id: &str) -> Value {
    let found = cloud.admin.get(Api::Nova, &format!("/servers/{id}"));
    found.unwrap()["server"].take()
}

fn act(cloud: &OpenStack, host: &Value, action: Value) {
    let path = format!("/servers/{}/action", id(host));
    cloud.admin.send("POST", Api::Nova, &path, action).unwrap();
}

fn network_id(cloud: &OpenStack) -> Value {
    let found = cloud.admin.get(Api::Neutron, "/networks?name=nodes");
    found.unwrap()["networks"][0]["id"].take()
}

/// Asks at intervals that leave the CPUs to the services.
fn until(what: &str, mut probe: impl FnMut() -> bool) {
    let waited = harness::wait::until(what, Duration::from_mins(5), || {
        let holds = probe();
        if !holds {
            std::thread::sleep(Duration::from_millis(500));
        }
        holds.then_some(())
    });
    waited.unwrap();
}

/// The host runs, has its address, and has booted with the user data that belongs to its host key.
#[track_caller]
fn assert_serves(cloud: &OpenStack, key: &str, host: &Value) {
    let server = server(cloud, id(host));
    assert_eq!(server["status"], "ACTIVE", "{server}");
    assert_eq!(server["OS-EXT-AZ:availability_zone"], host["zone"]);
    let user_data = server["OS-EXT-SRV-ATTR:user_data"].as_str().unwrap();
    let user_data = String::from_utf8(BASE64_STANDARD.decode(user_data).unwrap()).unwrap();
    let host_key = host["host_key"].as_str().unwrap();
    assert_eq!(user_data, format!("#cloud-config\n# {host_key}\n"));
    let mut ports = cloud.ports(key).unwrap();
    ports.retain(|it| it["device_id"] == host["id"]);
    let addresses = Vec::from_iter(ports.iter().map(|it| &it["fixed_ips"][0]["ip_address"]));
    assert_eq!(addresses, [&host["address"]]);
}

/// How many servers and ports have this name.
fn counts(cloud: &OpenStack, key: &str) -> (usize, usize) {
    let servers = cloud.servers(key).unwrap();
    (servers.len(), cloud.ports(key).unwrap().len())
}

/// The host is all that its key has, and a release leaves nothing.
#[track_caller]
fn assert_alone_and_release(cloud: &OpenStack, key: &str, host: &Value) {
    assert_serves(cloud, key, host);
    assert_eq!(counts(cloud, key), (1, 1), "{key} has surplus objects");
    release(cloud, key);
}

#[track_caller]
fn release(cloud: &OpenStack, key: &str) {
    let released = direct(cloud).succeed("release", &request(key, &[]));
    released.unwrap();
    assert_eq!(counts(cloud, key), (0, 0), "{key} is leaked");
    assert_eq!(cloud.volumes(key).unwrap(), [Value::Null; 0]);
}

/// Objects that look like those of a key: another platform's host, and a server, a port and a volume of the project's users.
struct Foreign {
    key: String,
    before: Vec<Value>,
}

impl Foreign {
    fn create(cloud: &OpenStack, key: &str) -> Self {
        let network = network_id(cloud);
        let images = cloud.admin.get(Api::Glance, "/images").unwrap();
        let fields = json!({
            "name": key,
            "imageRef": images["images"][0]["id"],
            "flavorRef": "tiny",
            "networks": "none",
            "metadata": {"gatehouse-key": key},
            "tags": [format!("gatehouse-key={key}")],
        });
        let untagged = cloud.member.create(Api::Nova, "server", fields).unwrap();
        let port = json!({"name": key, "network_id": network});
        cloud.member.create(Api::Neutron, "port", port).unwrap();
        let volume = json!({"name": key, "size": 1, "metadata": {"gatehouse-key": key}});
        cloud.member.create(Api::Cinder, "volume", volume).unwrap();
        let mut other = direct(cloud);
        other.settings["flavors"] = json!({"small": "diskless"});
        other.settings["owner"] = json!("k8s.example.org.uk");
        acquire(&other, key, &[]);
        until("the foreign server to run", || {
            server(cloud, &untagged)["status"] == "ACTIVE"
        });
        Self {
            key: key.to_owned(),
            before: Self::states(cloud, key),
        }
    }

    /// What any change of a server, a port or a volume changes.
    fn states(cloud: &OpenStack, key: &str) -> Vec<Value> {
        let objects = [cloud.servers(key), cloud.ports(key), cloud.volumes(key)]
            .map(Result::unwrap)
            .concat();
        let fields = ["id", "status", "tags", "flavor", "revision_number"];
        let state = |object: &Value| fields.iter().map(|it| (*it, object[it].clone())).collect();
        objects.iter().map(state).collect()
    }

    /// The key's objects that are not foreign. The foreign ones must be as they were.
    #[track_caller]
    fn others(&self, cloud: &OpenStack) -> Vec<Value> {
        let mut now = Self::states(cloud, &self.key);
        for object in &self.before {
            assert!(now.contains(object), "the foreign {object} has changed");
        }
        now.retain(|it| !self.before.contains(it));
        now
    }

    #[track_caller]
    fn assert_never_named(&self, provider: &Provider) {
        for line in provider.proxy.requests() {
            let names_one = self.before.iter().any(|it| line.contains(id(it)));
            assert!(line.starts_with("GET ") || !names_one, "{line}");
        }
    }
}
