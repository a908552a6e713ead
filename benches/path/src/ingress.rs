//! The ingress: NGINX with the configuration that the test double of F5's controller makes of the provisioner's objects.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use harness::bench::peers::Peers;
use harness::ca::{Ca, Leaf};
use harness::clients::any::Version;
use harness::process::Process;
use harness::tool::Tool;
use harness::{folder, program};
use nix::sys::stat::Mode;
use provisioner::model::render::ingress::template;
use serde_json::{Value, json};

use crate::cluster::{Cluster, INGRESS_NAME, PEER_CERTIFICATE, PEER_CLIENT_CA};
use crate::hosts::{Hosts, Pod};
use crate::load::{Load, Placement};

/// The port of the applications' pods.
pub(crate) const APPLICATION_PORT: u16 = 8080;
const TEMPLATE: &str = include_str!("../../../tests/src/bin/ingress/nginx.ingress.tmpl");
const LOG: &str = "/dev/stdout";

/// A running ingress.
pub(crate) struct Ingress {
    pub(crate) nginx: Process,
    /// Reads the access log from a pipe, as a container runtime does.
    pub(crate) log_reader: Process,
    /// The container port that the NodePort leads to.
    pub(crate) port: u16,
}

/// The ingress's side of mutual TLS.
pub(crate) struct Credentials<'a> {
    pub(crate) certificate: &'a Leaf,
    pub(crate) client_ca: &'a str,
}

/// A directory in place of the pod's file system.
struct PodFiles<'a> {
    home: &'a Path,
    peers: &'a Peers,
}

impl Ingress {
    /// Starts it in `network`, with its files in the empty directory `home`.
    pub(crate) fn start(
        cluster: &Cluster,
        hosts: &Hosts,
        network: &Pod,
        credentials: &Credentials<'_>,
        peers: &Peers,
        home: &Path,
    ) -> Result<Self> {
        let mut objects = cluster.ingress_controller();
        for placement in Placement::ALL {
            objects.extend(application_objects(hosts, placement));
        }
        let daemon_set = objects.iter().find(|it| it["kind"] == "DaemonSet");
        let daemon_set = daemon_set.context("the ingress controller has no DaemonSet")?;
        let pod = &daemon_set["spec"]["template"]["spec"];
        let container = &pod["containers"][0];
        let https_port = named(&container["ports"], "https")?["containerPort"].clone();
        let https_port = serde_json::from_value(https_port)?;

        let files = PodFiles { home, peers };
        let Leaf { chain, key, .. } = credentials.certificate;
        let pem = format!("{chain}{key}");
        // The controller's default certificate, which no request here meets.
        files.write("/tmp/default.crt", chain)?;
        files.write("/tmp/default.key", key)?;
        files.write(PEER_CERTIFICATE, &pem)?;
        files.write(PEER_CLIENT_CA, credentials.client_ca)?;
        files.mount_volumes(pod, &objects, &pem)?;
        let configuration = files.relocate(&configuration(container, &objects, home)?);

        let log = files.path(LOG);
        nix::unistd::mkfifo(&log, Mode::S_IRWXU)?;
        let mut reader = Command::new("sh");
        reader.args(["-c", r#"exec cat "$0" >/dev/null"#]).arg(&log);
        Ok(Self {
            log_reader: Process::start("log-reader", reader, None, home)?,
            nginx: peers.start_nginx_with(&network.namespace, home, &configuration)?,
            port: cluster.custom_ingress_port().unwrap_or(https_port),
        })
    }
}

/// Fails if the ingress serves the edge host without a client certificate.
pub(crate) fn check_mutual_tls(hosts: &Hosts, ca: &Ca) -> Result<()> {
    let connect = || {
        Version::H1
            .tls(ca)
            .connect(hosts.node_ports(Placement::Local)[0], INGRESS_NAME)
    };
    // In TLS 1.3, the client's handshake ends before the server has checked for a certificate.
    let mut connection = hosts.edge.namespace.run(connect)?;
    let load = Load::ALL[0];
    let request = format!(
        "GET /{} HTTP/1.1\r\nHost: {}\r\n\r\n",
        load.file_name(),
        load.placement.host()
    );
    let response = connection.exchange(request);
    ensure!(
        !response.is_ok_and(|it| it.status == 200),
        "the ingress serves a client without a certificate"
    );
    Ok(())
}

impl PodFiles<'_> {
    /// Replaces the pod's paths in a text.
    fn relocate(&self, text: &str) -> String {
        let home = self.home.display();
        let modules = self.peers.file("usr/lib/nginx");
        // `home` may be in /tmp, so that comes first.
        text.replace("/tmp/", &format!("{home}/"))
            .replace("/etc/gatehouse", &format!("{home}/etc/gatehouse"))
            .replace(LOG, &format!("{home}/stdout"))
            .replace("/usr/lib/nginx", &modules.to_string_lossy())
    }

    fn path(&self, in_pod: &str) -> PathBuf {
        self.relocate(in_pod).into()
    }

    fn write(&self, in_pod: &str, text: &str) -> Result<()> {
        let path = self.path(in_pod);
        let directory = path.parent().filter(|it| it.starts_with(self.home));
        let directory = directory.with_context(|| {
            format!("the ingress's pod has {in_pod}; add that directory to `PodFiles::relocate`")
        })?;
        fs::create_dir_all(directory)?;
        folder::write_secret(&path, text)
    }

    /// The pod's volumes are ConfigMaps, and the host's directory with the certificate and key in `pem`.
    fn mount_volumes(&self, pod: &Value, objects: &[Value], pem: &str) -> Result<()> {
        for mount in items(&pod["containers"][0]["volumeMounts"]) {
            let directory = text(&mount["mountPath"]);
            let volume = named(&pod["volumes"], text(&mount["name"]))?;
            if volume["hostPath"].is_object() {
                self.write(&format!("{directory}/ingress.pem"), pem)?;
                continue;
            }
            let name = &volume["configMap"]["name"];
            let is_mounted =
                |it: &&Value| it["kind"] == "ConfigMap" && it["metadata"]["name"] == *name;
            let data = objects.iter().find(is_mounted);
            let data = data.and_then(|it| it["data"].as_object());
            for (file, content) in data.with_context(|| format!("no ConfigMap fills {volume}"))? {
                self.write(
                    &format!("{directory}/{file}"),
                    &self.relocate(text(content)),
                )?;
            }
        }
        Ok(())
    }
}

/// NGINX's configuration, with the pod's paths.
fn configuration(container: &Value, objects: &[Value], home: &Path) -> Result<String> {
    let patched = template::patch(TEMPLATE).map_err(|reason| anyhow!(reason))?;
    let template_file = home.join(template::FILE);
    folder::write(&template_file, patched)?;
    Tool::new(&program::binary("ingress")?.to_string_lossy())
        .args(["print-f5"])
        .args(items(&container["args"]).map(text))
        .args([format!(
            "-ingress-template-path={}",
            template_file.display()
        )])
        .input(serde_json::to_vec(objects)?)
        .succeed()
}

fn application_objects(hosts: &Hosts, placement: Placement) -> [Value; 3] {
    let name = placement.name();
    let metadata = json!({"namespace": "default", "name": name});
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
    let rule = json!({"host": placement.host(), "http": {"paths": [path]}});
    let address = hosts.application.address;
    let subset = json!({"addresses": [{"ip": address}], "ports": [{"port": APPLICATION_PORT}]});
    let class = agent::ingress_guard::CLASS;
    [
        json!({"kind": "Ingress", "metadata": metadata, "spec": {"ingressClassName": class, "rules": [rule]}}),
        json!({"kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 80}]}}),
        json!({"kind": "Endpoints", "metadata": metadata, "subsets": [subset]}),
    ]
}

fn named<'a>(list: &'a Value, name: &str) -> Result<&'a Value> {
    let item = items(list).find(|it| it["name"] == name);
    item.with_context(|| format!("the ingress's pod has no {name} in {list}"))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
