//! Deploys the test application, runs commands in it, and removes it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use config::cluster::Runtime;
use serde_json::{Value, json};

use super::image::{self, Image};
use super::none;
use super::objects::{self, LABEL, Objects, PROBE};
use crate::layout;
use crate::render::admin;
use crate::render::{images, registrar, volumes};
use crate::sha256;
use crate::site::{self, Site};
use crate::stack::Stack;

/// How long pods may take to start.
const START: Duration = Duration::from_secs(60);
/// How long the namespace may take to be deleted.
const DELETE_TIMEOUT: &str = "--timeout=90s";
/// How long a command in a pod may take.
const EXEC_SECONDS: u64 = 20;

/// The test application on a cluster.
pub(super) struct Fixture<'a> {
    pub(super) site: &'a Site<'a>,
    pub(super) stack: &'a Stack,
    /// Unique to this run.
    pub(super) id: String,
    pub(super) namespace: String,
    /// The workers that SSH reaches. The first has the volume.
    pub(super) workers: Vec<&'a str>,
    /// The plain pods that have started.
    pub(super) pods: Vec<Pod<'a>>,
    /// Why other objects were refused or their pods did not start, by the pod's or the group's name.
    failures: BTreeMap<String, String>,
    master: String,
    image: Image,
    /// The self-signed certificate of the Ingresses, once they exist.
    certificate: String,
}

/// A running pod.
pub(super) struct Pod<'a> {
    pub(super) name: String,
    pub(super) worker: &'a str,
    pub(super) address: IpAddr,
}

impl<'a> Fixture<'a> {
    /// Changes nothing yet.
    pub(super) fn new(site: &'a Site<'a>, stack: &'a Stack) -> Result<Self> {
        let mut random = [0; 2];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| anyhow!("cannot generate random numbers"))?;
        let id = format!("{:04x}", u16::from_be_bytes(random));
        let workers = site.spec.hosts().filter(|(role, _)| role.is_worker());
        let workers = workers.map(|(_, host)| host.name.as_str());
        Ok(Self {
            site,
            stack,
            namespace: format!("gatehouse-verify-{id}"),
            id,
            workers: workers.filter(|it| site.host(it).is_ok()).collect(),
            pods: Vec::new(),
            failures: BTreeMap::new(),
            master: site.kube().master()?,
            image: Image::new()?,
            certificate: String::new(),
        })
    }

    /// Deploys everything, and waits for the pods. It fails if a worker does not run its plain pod.
    pub(super) fn start(&mut self) -> Result<String> {
        self.delete_objects("--wait=false")?;
        let loaded = site::all(&self.workers, |worker| self.load(worker));
        let (mut workers, mut failures) = (Vec::new(), Vec::new());
        for (worker, result) in self.workers.iter().zip(loaded) {
            match result {
                Ok(()) => workers.push(*worker),
                Err(error) => failures.push(format!("{worker} cannot load the image: {error:#}")),
            }
        }
        if !workers.is_empty() {
            self.deploy(&workers)?;
        }
        let addresses = self.wait_for_pods()?;
        for (index, worker) in workers.into_iter().enumerate() {
            let name = objects::probe_name(index);
            match addresses.get(&name) {
                Some(&address) => self.pods.push(Pod {
                    name,
                    worker,
                    address,
                }),
                None => failures.extend(self.require(&name).err().map(|it| it.to_string())),
            }
        }
        none(failures)?;
        if self.pods.is_empty() {
            bail!("no worker is reachable");
        }
        Ok("a pod runs on each worker".to_owned())
    }

    /// Fails with the cause if a pod did not start, or a group of objects was refused.
    pub(super) fn require(&self, name: &str) -> Result<()> {
        none(self.failures.get(name).cloned())
    }

    /// The host names of the Ingress without `tls:`, and of the one with it.
    pub(super) fn hosts(&self) -> [String; 2] {
        let pattern = registrar::apps_pattern(self.site.spec);
        ["v", "t"].map(|it| pattern.replace('*', &format!("{it}{}", self.id)))
    }

    /// What a client must trust where the cluster terminates TLS itself, as PEM.
    pub(super) fn passthrough_cas(&self) -> Result<String> {
        let (edge, mut pem) = (&self.site.spec.edge, String::new());
        if edge.api.passthrough {
            pem += &admin::cluster_ca(&self.kubectl(&admin::CLUSTER_CA, "")?)?;
        }
        if edge.apps.passthrough {
            pem += &self.certificate;
        }
        Ok(pem)
    }

    /// The volume's directory: beside the tenant's volumes if there are any, which may be a disk of their own.
    pub(super) fn volume_directory(&self) -> String {
        match self.site.spec.volumes {
            Some(_) => format!("{}/verify", volumes::FOLDER),
            None => format!("{}/verify", layout::STATE),
        }
    }

    /// Runs the probe in a pod, by way of a master and the kubelet: neither needs the pod network or the router.
    pub(super) fn exec(&self, pod: &str, arguments: &[&str]) -> Result<String> {
        let exec = [
            "exec",
            "-n",
            &self.namespace,
            pod,
            "-c",
            PROBE,
            "--",
            image::BINARY,
        ];
        self.kubectl_on(&self.master, &[&exec, arguments].concat(), "", EXEC_SECONDS)
    }

    /// A token that may `exec` and read logs in the namespace. It dies with the namespace.
    pub(super) fn token(&self) -> Result<String> {
        let path = format!(
            "/api/v1/namespaces/{}/serviceaccounts/{PROBE}/token",
            self.namespace
        );
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 600}});
        let response =
            self.kubectl(&["create", "--raw", &path, "-f", "-"], &request.to_string())?;
        let response: Value = serde_json::from_str(&response).unwrap_or_default();
        let token = response["status"]["token"].as_str();
        Ok(token.context("the API server issued no token")?.to_owned())
    }

    /// `kubectl` on a master whose API server answered.
    pub(super) fn kubectl(&self, arguments: &[&str], input: &str) -> Result<String> {
        self.kubectl_on(&self.master, arguments, input, 120)
    }

    /// `kubectl` on this master.
    pub(super) fn kubectl_on(
        &self,
        master: &str,
        arguments: &[&str],
        input: &str,
        seconds: u64,
    ) -> Result<String> {
        self.site
            .kube()
            .on(master)
            .run_for(arguments, input, seconds)
    }

    /// Removes everything that this or an earlier run made.
    pub(super) fn remove(&self) -> Result<String> {
        // A worker that is down cannot confirm that its pod has stopped.
        for pod in self.failures.keys() {
            let _ = self.kubectl(
                &["delete", "pod", "-n", &self.namespace, pod, "--force"],
                "",
            );
        }
        let deleted = self.delete_objects(DELETE_TIMEOUT).with_context(|| {
            format!(
                "namespace {} is still terminating; `kubectl describe namespace` shows what \
                 blocks it",
                self.namespace
            )
        });
        let unloaded = site::all(&self.workers, |worker| {
            self.unload(worker)
                .with_context(|| format!("clean up {worker}"))
        });
        let errors = unloaded
            .into_iter()
            .chain([deleted])
            .filter_map(Result::err);
        none(errors.map(|it| format!("{it:#}")))?;
        Ok("namespace, volume and image are removed".to_owned())
    }

    fn deploy(&mut self, workers: &[&str]) -> Result<()> {
        let objects = Objects {
            namespace: &self.namespace,
        };
        self.create(&[objects.base(), objects.probes(workers)].concat())
            .context("the API server rejects the test pods")?;
        let (first, last) = (workers[0], workers[workers.len() - 1]);
        let directory = self.volume_directory();
        let volume = self.site.run(first, &["mkdir", "-p", &directory], "");
        let volume = volume.and_then(|_| self.create(&objects.volume(first, &directory)));
        let mut results = vec![(objects::WRITER, volume)];
        if self.stack.linkerd {
            results.push((
                objects::MESH_SERVER,
                self.create(&objects.mesh(first, last)),
            ));
        }
        if !self.stack.ingress.is_empty() {
            let [plain, secure] = self.hosts();
            let pair = rcgen::generate_simple_self_signed(self.hosts())?;
            self.certificate = pair.cert.pem();
            let pem = [&*self.certificate, &pair.signing_key.serialize_pem()];
            let passthrough = self.site.spec.edge.apps.passthrough;
            let ingresses =
                objects.ingresses([&plain, &secure], pem, self.stack.linkerd, passthrough);
            results.push((INGRESSES, self.create(&ingresses)));
        }
        for (name, result) in results {
            if let Err(error) = result {
                self.failures.insert(name.to_owned(), format!("{error:#}"));
            }
        }
        Ok(())
    }

    fn create(&self, objects: &[Value]) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        let create = ["create", "--validate=false", "-f", "-"];
        self.kubectl(&create, &list.to_string()).map(drop)
    }

    fn delete_objects(&self, wait: &str) -> Result<()> {
        let delete = ["delete", "namespaces,persistentvolumes", "-l", LABEL, wait];
        self.kubectl(&delete, "").map(drop)
    }

    /// The addresses of the pods that became ready, by name. The others are noted as failures.
    fn wait_for_pods(&mut self) -> Result<BTreeMap<String, IpAddr>> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (mut ready, mut waiting) = (BTreeMap::new(), Vec::new());
        self.site
            .poll(&self.master, "the test pods", START)
            .until(|| {
                let list = self.kubectl(&["get", "pods", "-n", &self.namespace, "-o=json"], "")?;
                let list: Value = serde_json::from_str(&list).context("list the test pods")?;
                (ready, waiting) = Default::default();
                for pod in list["items"].as_array().into_iter().flatten() {
                    let name = text(&pod["metadata"]["name"]);
                    match address_if_ready(pod) {
                        Some(address) => drop(ready.insert(name, address)),
                        None => waiting.push((name, text(&pod["spec"]["nodeName"]))),
                    }
                }
                Ok(waiting.is_empty())
            })?;
        for (name, worker) in waiting {
            let cause = self.last_warning(&name)?;
            let failure = format!("pod {name} does not start on {worker}: {cause}");
            self.failures.insert(name, failure);
        }
        Ok(ready)
    }

    fn last_warning(&self, pod: &str) -> Result<String> {
        const MESSAGES: &str = r#"-o=jsonpath={range .items[*]}{.message}{"\n"}{end}"#;
        let selector = format!("--field-selector=type=Warning,involvedObject.name={pod}");
        let events = ["get", "events", "-n", &self.namespace, &selector, MESSAGES];
        let events = self.kubectl(&events, "")?;
        let silent = "its kubelet reports nothing; check `provisioner status`";
        Ok(events.lines().last().unwrap_or(silent).to_owned())
    }

    fn load(&self, worker: &str) -> Result<()> {
        let (bytes, sum) = (&self.image.bytes, sha256::of(&self.image.bytes));
        self.site
            .put(worker, &sum, bytes.len() as u64, &bytes[..])?;
        let (import, file) = (images::import(self.stack), layout::item(&sum));
        let import: Vec<&str> = import.iter().chain([&file]).map(String::as_str).collect();
        let imported = self.site.run(worker, &import, "");
        self.site.run(worker, &["rm", "-f", &file], "")?;
        imported.map(drop)
    }

    fn unload(&self, worker: &str) -> Result<()> {
        let directory = self.volume_directory();
        self.site
            .run(worker, &["rm", "-rf", "--one-file-system", &directory], "")?;
        let line: &[&str] = match self.stack.runtime {
            Runtime::Docker => &["docker", "rmi", "--force", image::NAME],
            Runtime::Containerd => &[
                "ctr",
                "--namespace=k8s.io",
                "images",
                "rm",
                image::NAME,
                &self.image.id,
            ],
        };
        self.site.run(worker, line, "").map(drop)
    }
}

/// The name under which a refusal of the Ingresses is noted.
pub(super) const INGRESSES: &str = "ingresses";

fn address_if_ready(pod: &Value) -> Option<IpAddr> {
    let mut conditions = pod["status"]["conditions"].as_array()?.iter();
    conditions.find(|it| it["type"] == "Ready" && it["status"] == "True")?;
    pod["status"]["podIP"].as_str()?.parse().ok()
}
