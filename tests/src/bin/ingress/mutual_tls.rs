//! The provisioner's configuration for the routers' port, in the NGINX of each controller's image. Needs root.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use config::cluster::{ClusterSpec, IngressController};
use harness::ca::{Ca, KeyKind};
use harness::cluster::parts::{Parts, Release};
use harness::folder::Folder;
use harness::process::Process;
use harness::tool::Tool;
use harness::wait::until_true;
use provisioner::model::render::ingress::{self, template};
use provisioner::model::stack::Stack;
use provisioner::model::stack::ingress::{ALL, image};
use provisioner::model::stack::mutual_tls::Stage;
use serde_json::{Value, json};

use crate::configuration::{self, Cluster};
use crate::flags::Flags;

const NAME: &str = "ingress.gatehouse.internal";
const ROUTER: &str = "127.0.0.9";
const SHOP: &str = "shop.example.org";
/// A server that verifies clients against the tenant's CA, as `auth-tls-secret` does.
const PRIVATE: &str = "private.example.org";
const HOSTS: [&str; 5] = [SHOP, "a.wild.example.org", PRIVATE, "unknown.test", NAME];

/// The pod, which responds with the client's address, and the server for [`PRIVATE`].
fn snippet(controller: IngressController) -> String {
    let listen = match controller {
        IngressController::F5 => "",
        IngressController::IngressNginx => "listen 8444 ssl;",
    };
    format!(
        "server {{ listen 9000; return 200 'pod $http_x_real_ip'; }}
         server {{ {listen} server_name {PRIVATE}; include /etc/gatehouse-mutual-tls/server*.conf;
         ssl_certificate /tmp/default.crt; ssl_certificate_key /tmp/default.key;
         ssl_client_certificate /tmp/tenant-ca.crt; ssl_verify_client optional; return 200 private; }}"
    )
}

fn objects(controller: IngressController, router_ca: &str) -> Vec<Value> {
    let snippet = snippet(controller);
    let text = json!({
        "name": "acme", "plan": "single", "version": "1.34.3", "dns": {"zone": "example.org"},
        "masters": [{"name": "m1", "address": "192.0.2.1"}],
        "routers": [{"name": "edge", "addresses": ["192.0.2.9"]}],
        "ingress_config": {"f5": {"http-snippets": snippet}, "ingress-nginx": {"http-snippet": snippet}},
    });
    let spec = ClusterSpec::parse(&text.to_string(), Path::new("/cluster.yaml")).unwrap();
    let mut stack = Stack::choose(&spec, &BTreeMap::new()).unwrap();
    let old = image(IngressController::IngressNginx);
    stack.versions.insert(old.into(), "1.3.1".into());
    stack.mutual_tls.stage = Stage::Enforced;
    stack.mutual_tls.router_ca = router_ca.into();
    ingress::controller(controller, &spec, &stack, "image").objects
}

/// Ingresses for these hosts, which lead to the pod. The empty name stands for a rule without a host.
fn cluster(config: &Value, hosts: &[&str]) -> Cluster {
    let key = |name: &str| ("default".to_owned(), name.to_owned());
    let ingress = |host: &&str| {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let rule = json!({
            "host": Some(host).filter(|it| !it.is_empty()),
            "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]},
        });
        let closed = host.starts_with("closed.").then_some("a reason");
        let object = json!({
            "metadata": {"namespace": "default", "annotations": {"gatehouse/closed": closed}},
            "spec": {"ingressClassName": "nginx", "rules": [rule]},
        });
        (key(host), object)
    };
    let subset = json!({"addresses": [{"ip": "127.0.0.1"}], "ports": [{"port": 9000}]});
    let name = config["metadata"]["name"].as_str().unwrap();
    Cluster {
        ingresses: Arc::new(hosts.iter().map(ingress).collect()),
        services: Arc::new([(key("web"), json!({"spec": {"ports": [{"port": 80}]}}))].into()),
        endpoints: Arc::new([(key("web"), json!({"subsets": [subset]}))].into()),
        configs: Arc::new([(key(name), config.clone())].into()),
        secrets: Arc::default(),
    }
}

/// A controller's NGINX, with the certificates `router` and `tenant` for clients.
struct Ingress {
    nginx: Process,
    directory: Folder,
}

impl Ingress {
    fn start(controller: IngressController, hosts: &[&str]) -> Self {
        let directory = Folder::new("ingress").unwrap();
        let home = directory.path();
        let write = |name: &str, text: &str| {
            let text = text.replace("192.0.2.9", ROUTER);
            let text = text.replace("/tmp/", &format!("{}/", home.display()));
            let text = text.replace("/etc/gatehouse-", &format!("{}/", home.display()));
            fs::create_dir_all(home.join(name).parent().unwrap()).unwrap();
            fs::write(home.join(name), text).unwrap();
        };
        let [routers, tenant] = ["router", "tenant"].map(|name| {
            let ca = Ca::new(name).unwrap();
            let client = ca.issue_client("spiffe://gatehouse/router").unwrap();
            client.write(home, name).unwrap();
            ca
        });
        fs::write(home.join("tenant-ca.crt"), tenant.pem()).unwrap();
        let server = tenant.issue(&[NAME], KeyKind::Ecdsa).unwrap();
        server.write(home, "default").unwrap();
        write("tls/ingress.pem", &(server.chain + &server.key));

        let objects = objects(controller, routers.pem());
        let config = |suffix: &str| {
            let name = format!("{}{suffix}", ingress::name(controller));
            let is_wanted =
                |it: &&Value| it["kind"] == "ConfigMap" && it["metadata"]["name"] == *name;
            objects.iter().find(is_wanted).unwrap()
        };
        for (name, text) in config("-mutual-tls")["data"].as_object().unwrap() {
            write(&format!("mutual-tls/{name}"), text.as_str().unwrap());
        }
        let is_f5 = controller == IngressController::F5;
        let container = &objects.last().unwrap()["spec"]["template"]["spec"]["containers"][0];
        let arguments: Vec<String> = serde_json::from_value(container["args"].clone()).unwrap();
        let arguments = arguments.into_iter().filter(|it| it.starts_with('-'));
        let flags = Flags::parse(if is_f5 { "-" } else { "--" }, arguments).unwrap();
        let template = template::patch(include_str!("nginx.ingress.tmpl")).unwrap();
        let template = is_f5.then_some(&*template);
        let text = configuration::write(&flags, template, &cluster(config(""), hosts));

        let stable = Parts::get().unwrap().root(Release::Stable);
        let (root, mut command) = if is_f5 {
            let root = stable.with_file_name("nginx");
            let libraries = root.join("usr/lib/x86_64-linux-gnu");
            let mut command = Command::new(libraries.join("ld-linux-x86-64.so.2"));
            command.arg("--library-path").arg(libraries);
            command.arg(root.join("usr/sbin/nginx"));
            (root, command)
        } else {
            let command = Command::new(stable.join("usr/sbin/nginx"));
            (stable, command)
        };
        let modules = format!("load_module {}", root.display());
        write("nginx.conf", &text.replace("load_module ", &modules));
        command.args(["-e", "stderr", "-g", "master_process off;", "-c"]);
        command.arg(home.join("nginx.conf"));
        let nginx = Process::start("nginx", command, None, home).unwrap();
        let listens = until_true("NGINX", || TcpStream::connect("127.0.0.1:8444").is_ok());
        assert!(listens.is_ok(), "{}", nginx.log());
        Self { nginx, directory }
    }

    /// The status and the body, or nothing if NGINX closes the connection. `options` are those of `openssl s_client`.
    fn get(&self, options: &str, host: &str, path: &str) -> String {
        let request =
            format!("GET {path} HTTP/1.0\r\nHost: {host}\r\nX-Forwarded-For: 198.51.100.7\r\n\r\n");
        let line = format!("s_client -quiet -connect 127.0.0.1:8444 {options}");
        let openssl = Tool::new("openssl").args(line.split_whitespace());
        let openssl = openssl.folder(self.directory.path()).input(request);
        let response = openssl.run().unwrap().stdout;
        let Some((head, body)) = response.split_once("\r\n\r\n") else {
            return String::new();
        };
        format!("{} {body}", head.split(' ').nth(1).unwrap())
    }

    fn expect(&self, options: &str, host: &str, path: &str, start: &str) {
        let response = self.get(options, host, path);
        assert!(
            response.starts_with(start),
            "{options}, {host}{path}: {response}\n{}",
            self.nginx.log()
        );
    }

    /// Only the server that verifies certificates may respond, and only to say that it lacks one.
    fn expect_refusal(&self, options: &str) {
        for host in HOSTS {
            let response = self.get(options, host, "/healthz");
            let is_refused = response.is_empty() || ["400", "421"].contains(&&response[..3]);
            assert!(is_refused, "{options}, {host}: {response}");
        }
    }
}

/// The options of a client with a source address, a certificate and a server name, of which the last two may be empty.
fn client(address: &str, certificate: &str, name: &str) -> String {
    let certificate = match certificate {
        "" => String::new(),
        _ => format!("-cert {certificate}.crt -key {certificate}.key"),
    };
    let name = match name {
        "" => "-noservername".to_owned(),
        _ => format!("-servername {name}"),
    };
    format!("-bind {address}:0 {certificate} {name}")
}

#[test]
fn only_a_router_gets_in() {
    for controller in ALL {
        // A tenant's Ingress for the certificate's name must not replace the server that verifies.
        let ingress = Ingress::start(controller, &[SHOP, "*.wild.example.org", "", NAME]);
        let router = client(ROUTER, "router", NAME);
        for host in [SHOP, "a.wild.example.org", "unknown.test"] {
            ingress.expect(&router, host, "/", "200 pod 198.51.100.7");
        }
        for certificate in ["router", "tenant", ""] {
            for name in [NAME, SHOP, PRIVATE, "unknown.test", ""] {
                if (certificate, name) != ("router", NAME) {
                    ingress.expect_refusal(&client(ROUTER, certificate, name));
                }
            }
        }
        ingress.expect_refusal(&client("127.0.0.10", "router", NAME));
    }
}

#[test]
fn a_session_does_not_replace_the_certificate() {
    for controller in ALL {
        let ingress = Ingress::start(controller, &[SHOP]);
        let session = ingress.directory.path().join("session");
        for (certificate, name) in [("tenant", PRIVATE), ("router", NAME)] {
            for version in ["-tls1_2", "-tls1_3"] {
                let first = client(ROUTER, certificate, name);
                ingress.get(&format!("{first} {version} -sess_out session"), SHOP, "/");
                // Without a file, NGINX has offered nothing to resume.
                if session.exists() {
                    let resume = format!("{version} -sess_in session");
                    ingress.expect_refusal(&format!("{} {resume}", client(ROUTER, "", NAME)));
                    if name == NAME {
                        ingress.expect(&format!("{first} {resume}"), SHOP, "/", "200 pod");
                    }
                    fs::remove_file(&session).unwrap();
                }
            }
        }
    }
}

#[test]
fn health_checks_and_unknown_hosts_get_the_default_responses() {
    for controller in ALL {
        let ingress = Ingress::start(controller, &[SHOP]);
        let router = client(ROUTER, "router", NAME);
        for host in [NAME, "x-apps-acme.example.org"] {
            ingress.expect(&router, host, "/healthz", "200");
            ingress.expect(&router, host, "/", "404");
        }
        ingress.expect_refusal(&client(ROUTER, "", NAME));
    }
}

#[test]
fn a_closed_host_does_not_fall_to_a_wildcard() {
    let closed = "closed.wild.example.org";
    let ingress = Ingress::start(IngressController::F5, &[closed, "*.wild.example.org"]);
    ingress.expect(&client(ROUTER, "router", NAME), closed, "/", "403");
}
