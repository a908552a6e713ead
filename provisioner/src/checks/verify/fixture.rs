//! Deploys the test application, runs commands in it, and removes it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use agent::layout;
use agent::sha256;
use anyhow::{Context as _, Result, anyhow, bail};
use config::cluster::Runtime;

use super::image::{self, Image};
use super::none;
use super::objects::{self, LABEL, Objects, PROBE};
use crate::host::site::{self, Kube, Site};
use crate::model::kube::{self, Event, Selection, Summary};
use crate::model::render::{images, registrar, volumes};
use crate::model::stack::Stack;
use crate::model::target::Remedy;

/// How long a healthy kubelet may take to notice a pod. After an outage of the API, client-go backs off for up to a minute
/// before it repeats its watch, and again before it lists the pods.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long pods may then take to start.
const START: Duration = Duration::from_secs(60);
/// How long the namespace may take to be deleted.
const DELETE_TIMEOUT: Duration = Duration::from_secs(90);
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
        self.kube().delete(&ours())?;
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
        self.wait_for_kubelets()?;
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

    /// The host names of the Ingress without `tls:`, of the one with it, and of the one for gRPC.
    pub(super) fn hosts(&self) -> [String; 3] {
        let pattern = registrar::apps_pattern(self.site.spec);
        ["v", "t", "g"].map(|it| pattern.replace('*', &format!("{it}{}", self.id)))
    }

    /// What a client must trust where the cluster terminates TLS itself, as PEM.
    pub(super) fn passthrough_cas(&self) -> Result<String> {
        let (edge, mut pem) = (&self.site.spec.edge, String::new());
        if edge.api.passthrough {
            pem += &self.kube().cluster_ca()?;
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
        let command = [&[image::BINARY], arguments].concat();
        self.kube()
            .exec([&self.namespace, pod, PROBE], &command, EXEC_SECONDS)
    }

    /// A token that may `exec` and read logs in the namespace. It dies with the namespace.
    pub(super) fn token(&self) -> Result<String> {
        Ok(self
            .kube()
            .token(&self.namespace, PROBE, Duration::from_secs(600))?
            .token)
    }

    /// The API, through a master whose API server has responded.
    pub(super) fn kube(&self) -> Kube<'_> {
        self.site.kube().on(&self.master)
    }

    /// Removes everything that this or an earlier run made.
    pub(super) fn remove(&self) -> Result<String> {
        // A worker that is down cannot confirm that its pod has stopped.
        for pod in self.failures.keys() {
            let _ = self
                .kube()
                .force_delete(&kube::pods().namespace(&self.namespace).name(pod));
        }
        let wait = self.site.poll(
            &self.master,
            "the test application to be deleted",
            DELETE_TIMEOUT,
        );
        let deleted = self
            .kube()
            .delete_and_wait(&ours(), wait.ignoring_cancellation())
            .map(drop)
            .with_context(|| {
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
        self.kube()
            .create(&[objects.base(), objects.probes(workers)].concat())
            .context("the API server rejects the test pods")?;
        let (first, last) = (workers[0], workers[workers.len() - 1]);
        let directory = self.volume_directory();
        let volume = self.site.run(first, &["mkdir", "-p", &directory], "");
        let volume = volume.and_then(|_| self.kube().create(&objects.volume(first, &directory)));
        let mut results = vec![(objects::WRITER, volume)];
        if self.stack.network_policy {
            results.push((
                objects::ISOLATED,
                self.kube().create(&objects.isolated(workers)),
            ));
        }
        if self.stack.linkerd {
            results.push((
                objects::MESH_SERVER,
                self.kube().create(&objects.mesh(first, last)),
            ));
        }
        if !self.stack.ingress.is_empty() {
            let [plain, secure, grpc] = self.hosts();
            let pair = rcgen::generate_simple_self_signed(self.hosts())?;
            self.certificate = pair.cert.pem();
            let pem = [&*self.certificate, &pair.signing_key.serialize_pem()];
            let passthrough = self.site.spec.edge.apps.passthrough;
            let ingresses = objects.ingresses(
                [&plain, &secure, &grpc],
                pem,
                self.stack.linkerd,
                passthrough,
            );
            results.push((INGRESSES, self.kube().create(&ingresses)));
        }
        for (name, result) in results {
            if let Err(error) = result {
                self.failures.insert(name.to_owned(), format!("{error:#}"));
            }
        }
        Ok(())
    }

    /// Waits until each ready node has reported a status for its pods. [`Fixture::wait_for_pods`] reports those that have none.
    fn wait_for_kubelets(&self) -> Result<()> {
        let wait = self.site.poll(
            &self.master,
            "the kubelets to notice the test pods",
            NOTICE_TIMEOUT,
        );
        wait.remaining(|| {
            let mut pods = self.kube().list(&kube::pods().namespace(&self.namespace))?;
            pods.retain(|pod| !pod.is_running && !pod.is_finished && pod.waiting_reason.is_none());
            let nodes = self.kube().list(&kube::nodes())?;
            Ok(nodes
                .into_iter()
                .filter(kube::Node::is_ready)
                .map(|node| node.metadata.name)
                .filter(|name| pods.iter().any(|pod| pod.node == *name))
                .collect())
        })
        .map(drop)
    }

    /// The addresses of the pods that became ready, by name. The others are noted as failures.
    fn wait_for_pods(&mut self) -> Result<BTreeMap<String, IpAddr>> {
        let mut pods = Vec::new();
        let address = |pod: &kube::Pod| pod.address.filter(|_| pod.is_ready);
        self.site
            .poll(&self.master, "the test pods", START)
            .remaining(|| {
                pods = self.kube().list(&kube::pods().namespace(&self.namespace))?;
                Ok(pods
                    .iter()
                    .filter(|it| address(it).is_none())
                    .map(|it| it.name.clone())
                    .collect())
            })?;
        self.site.environment.cancel.check()?;
        for pod in pods.iter().filter(|it| address(it).is_none()) {
            let (name, worker, cause) = (&pod.name, &pod.node, self.last_warning(&pod.name)?);
            self.failures.insert(
                name.clone(),
                format!("pod {name} does not start on {worker}: {cause}"),
            );
        }
        Ok(pods
            .iter()
            .filter_map(|it| Some((it.name.clone(), address(it)?)))
            .collect())
    }

    fn last_warning(&self, pod: &str) -> Result<String> {
        let selector = format!("type=Warning,involvedObject.name={pod}");
        let events = self
            .kube()
            .list(&kube::events().namespace(&self.namespace).field(&selector))?;
        let silent = format!(
            "its kubelet reports nothing; {}",
            self.site.advise(Remedy::Run("status"))
        );
        Ok(events
            .into_iter()
            .max_by_key(Event::order)
            .map_or(silent, |it| it.message))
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

/// What this or an earlier run created.
fn ours() -> Selection<Summary> {
    kube::names("namespaces,persistentvolumes").label(LABEL)
}
