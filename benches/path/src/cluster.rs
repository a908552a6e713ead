//! What the provisioner renders for a cluster on the benchmark's hosts, so that the benchmark follows the product.

use std::collections::BTreeMap;
use std::path::Path;

use agent::component::{Component, Content};
use agent::isolation::Isolation;
use anyhow::{Context as _, Result, anyhow};
use config::cluster::{ClusterSpec, IngressController};
use config::guard::InboundMode;
use harness::hosts::namespace::Host;
use provisioner::model::render::{self, CgroupDriver, Context, Texts};
use provisioner::model::stack::Stack;
use provisioner::model::stack::mutual_tls::{MutualTls, Stage};
use serde_json::{Value, json};

use crate::hosts::{Hosts, POD_RANGE};
use crate::setup::Setup;

/// The name in the ingress's certificate.
pub(crate) const INGRESS_NAME: &str = "ingress.gatehouse.internal";
// The port on which the peer set-up's ingress terminates mutual TLS, and the files for that in its pod.
const PEER_PORT: u16 = 9443;
pub(crate) const PEER_CERTIFICATE: &str = "/tmp/peer.pem";
pub(crate) const PEER_CLIENT_CA: &str = "/tmp/client-ca.crt";

/// A cluster with the default settings.
pub(crate) struct Cluster {
    setup: Setup,
    spec: ClusterSpec,
    stack: Stack,
}

/// The texts of a node guard's files.
pub(crate) struct GuardFiles {
    pub(crate) configuration: String,
    pub(crate) peers: String,
}

impl Cluster {
    /// `client_ca` has issued the edge's client certificate.
    pub(crate) fn new(setup: Setup, hosts: &Hosts, client_ca: &str) -> Result<Self> {
        let node = |host: &Host| json!({"name": host.name, "address": host.v4});
        let mut file = json!({
            "name": "bench",
            "plan": "clustered",
            "version": "1.34.3",
            // The master takes no part in a request, so it has no host.
            "masters": [{"name": "master", "address": "10.77.0.100"}],
            "workers": hosts.workers.each_ref().map(node),
            "networks": {"pods": POD_RANGE},
            "dns": {"zone": "example.org"},
            "routers": [{"name": hosts.edge.name, "addresses": [hosts.edge.v4]}],
        });
        if setup == Setup::Peer {
            let snippet = format!(
                "listen {PEER_PORT} ssl; ssl_protocols TLSv1.3;
                 ssl_certificate {PEER_CERTIFICATE}; ssl_certificate_key {PEER_CERTIFICATE};
                 ssl_client_certificate {PEER_CLIENT_CA}; ssl_verify_client on;"
            );
            file["ingress_config"] = json!({"f5": {"server-snippets": snippet}});
        }
        let spec = ClusterSpec::parse(&file.to_string(), Path::new("/cluster.yaml"));
        let spec = spec.map_err(|errors| anyhow!("the cluster file is invalid: {errors}"))?;
        let stack = Stack::choose(&spec, &BTreeMap::new());
        let mut stack = stack.map_err(|reasons| anyhow!(reasons.join("; ")))?;
        if setup != Setup::Peer {
            stack.mutual_tls = MutualTls {
                stage: Stage::Enforced,
                router_ca: client_ca.to_owned(),
            };
        }
        Ok(Self { setup, spec, stack })
    }

    /// The Kubernetes objects of F5's ingress controller.
    pub(crate) fn ingress_controller(&self) -> Vec<Value> {
        render::ingress::controller(IngressController::F5, &self.spec, &self.stack, "unused")
            .objects
    }

    /// The ingress's port for the edge, unless that is the container port named `https`.
    pub(crate) fn custom_ingress_port(&self) -> Option<u16> {
        (self.setup == Setup::Peer).then_some(PEER_PORT)
    }

    /// The files of a worker's node guard, with default deny and WireGuard.
    pub(crate) fn guard_files(&self, worker: &Host) -> Result<GuardFiles> {
        let node = self.spec.hosts().find(|(_, it)| it.name == worker.name);
        let (role, host) = node.context("the worker is not in the cluster file")?;
        let components = render::components(&Context {
            spec: &self.spec,
            stack: &self.stack,
            texts: &Texts::default(),
            images: &BTreeMap::new(),
            peers: &render::peers(&self.spec),
            old_vxlan_port: None,
            isolation: Isolation::settled(InboundMode::Enforce, true),
            ssh: provisioner::model::render::SshServer::default(),
            name_servers: &[],
            kubelet_config: None,
            role,
            host,
            cgroup_driver: CgroupDriver::of(self.spec.version, &[]),
            reserved: None,
            platform: None,
        });
        Ok(GuardFiles {
            configuration: text_of(&components, "/etc/nodeguard/nodeguard.yaml")?,
            peers: text_of(&components, "/etc/nodeguard/peers.d/cluster.yaml")?,
        })
    }
}

fn text_of(components: &[Component], path: &str) -> Result<String> {
    let mut files = components.iter().flat_map(|it| &it.files);
    let text = files.find_map(|file| match &file.content {
        Content::Text(text) if file.path == path => Some(text.clone()),
        _ => None,
    });
    text.with_context(|| format!("the provisioner renders no {path}"))
}
