//! One running set-up, and the CPU time that its processes spend on a request.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use harness::bench::measure::cpu;
use harness::bench::peers::Peers;
use harness::ca::KeyKind;
use harness::edge::Edge;
use harness::guard::Guard;
use harness::process::Process;
use serde::Serialize;

use crate::cluster::{Cluster, INGRESS_NAME};
use crate::edge::{self, EdgeProxy};
use crate::firewall;
use crate::hosts::Hosts;
use crate::ingress::{self, APPLICATION_PORT, Credentials, Ingress};
use crate::load::Load;
use crate::setup::Setup;

/// Everything from the edge host to the pods.
pub(crate) struct Platform {
    proxy: EdgeProxy,
    ingresses: Vec<Ingress>,
    application: Process,
    /// The node guards, the readers of the ingresses' logs, and the core's ksoftirqd.
    other_pids: Vec<u32>,
    _guards: Vec<Guard>,
    hosts: Hosts,
    files: Edge,
}

/// CPU time per request, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Cost {
    pub(crate) edge: f64,
    pub(crate) ingress: f64,
    pub(crate) pod: f64,
    pub(crate) other: f64,
}

impl Platform {
    /// `core` is the one that this process is pinned to.
    pub(crate) fn start(setup: Setup, peers: &Peers, core: usize) -> Result<Self> {
        let hosts = Hosts::new(setup)?;
        let mut files = edge::prepare(&hosts)?;
        let proxy = match setup {
            Setup::Gatehouse | Setup::PlainFirewall => EdgeProxy::start_router(&mut files, &hosts)?,
            Setup::Peer => EdgeProxy::start_nginx(&files, &hosts, peers)?,
        };
        let cluster = Cluster::new(setup, &hosts, &proxy.client_ca)?;
        let credentials = Credentials {
            certificate: &files.ca.issue(&[INGRESS_NAME], KeyKind::Ecdsa)?,
            client_ca: &proxy.client_ca,
        };
        let mut ingresses = Vec::new();
        for (worker, pod) in hosts.workers.iter().zip(&hosts.ingresses) {
            let home = create_directory(files.folder(), &worker.name)?;
            ingresses.push(Ingress::start(
                &cluster,
                &hosts,
                pod,
                &credentials,
                peers,
                &home,
            )?);
        }
        hosts.load_kube_proxy_rules(ingresses[0].port)?;
        let application = start_application(&hosts, peers, files.folder())?;
        let mut guards = match setup {
            Setup::Gatehouse => firewall::start_guards(&hosts, &cluster)?,
            Setup::PlainFirewall | Setup::Peer => {
                firewall::load_plain_nftables(&hosts).map(|()| Vec::new())?
            }
        };
        let mut other_pids = Vec::from_iter(guards.iter_mut().map(|it| it.process().pid()));
        other_pids.extend(ingresses.iter().map(|it| it.log_reader.pid()));
        other_pids.extend(ksoftirqd(core));
        Ok(Self {
            proxy,
            ingresses,
            application,
            other_pids,
            _guards: guards,
            hosts,
            files,
        })
    }

    pub(crate) fn measure(&self, load: Load) -> Result<Cost> {
        // These requests fill the connection pools, and show the router where the pod is.
        self.send(load, load.requests / 10)?;
        let before = self.cpu_microseconds()?;
        self.send(load, load.requests)?;
        let after = self.cpu_microseconds()?;
        let spent = |part: usize| (after[part] - before[part]) / f64::from(load.requests);
        Ok(Cost {
            edge: spent(0),
            ingress: spent(1),
            pod: spent(2),
            other: spent(3),
        })
    }

    /// Fails if default deny or mutual TLS is off, which would make the figures too low.
    pub(crate) fn check_protection(&self) -> Result<()> {
        firewall::check_default_deny(&self.hosts)?;
        ingress::check_mutual_tls(&self.hosts, &self.files.ca)
    }

    fn send(&self, load: Load, requests: u32) -> Result<()> {
        load.send(&self.hosts, requests).with_context(|| {
            let proxy = self.proxy.process.log();
            let ingress = String::from_iter(self.ingresses.iter().map(|it| it.nginx.log()));
            format!("the edge proxy logged:\n{proxy}\nthe ingress logged:\n{ingress}")
        })
    }

    /// In the order of [`Cost`]'s fields.
    fn cpu_microseconds(&self) -> Result<[f64; 4]> {
        let times = [
            cpu(&[self.proxy.process.pid()])?,
            cpu(&Vec::from_iter(
                self.ingresses.iter().map(|it| it.nginx.pid()),
            ))?,
            cpu(&[self.application.pid()])?,
            cpu(&self.other_pids)?,
        ];
        Ok(times.map(|it| it.as_secs_f64() * 1e6))
    }
}

impl Cost {
    pub(crate) fn total(self) -> f64 {
        self.edge + self.ingress + self.pod + self.other
    }
}

fn create_directory(parent: &Path, name: &str) -> Result<PathBuf> {
    let directory = parent.join(name);
    fs::create_dir(&directory)?;
    Ok(directory)
}

fn start_application(hosts: &Hosts, peers: &Peers, directory: &Path) -> Result<Process> {
    let home = create_directory(directory, "application")?;
    for load in Load::ALL {
        let kib = usize::try_from(load.response_kib)?;
        fs::write(home.join(load.file_name()), vec![b'x'; kib << 10])?;
    }
    let http = format!(
        "access_log off; sendfile on; tcp_nopush on; open_file_cache max=16; keepalive_requests 1000000000;
         server {{ listen {APPLICATION_PORT}; root .; }}"
    );
    peers.start_nginx(&hosts.application.namespace, &home, &http)
}

/// The kernel thread that takes over a core's packets under load. A PID namespace hides it.
fn ksoftirqd(core: usize) -> Option<u32> {
    let name = format!("ksoftirqd/{core}\n");
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|it| it.file_name().to_str()?.parse::<u32>().ok());
    pids.find(|pid| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it == name))
}
