//! The fields of `cluster.yaml`, and what must fit together in it.

pub(super) mod components;
pub(super) mod dns;
mod hosts;
pub(super) mod maintenance;
mod networks;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use serde_json::json;

use self::dns::{refuse_foreign_domains, refuse_long_names};
pub(crate) use self::hosts::ReadHost;
use self::hosts::refuse_counts;
use self::networks::{ReadNetworks, refuse_addresses_inside, refuse_too_many_hosts};
use super::edge::RouterEntry;
use super::pod_security::{BASELINE, PRIVILEGED, RESTRICTED};
use super::ssh::SshDefaults;
use super::{
    Backup, ClusterSpec, Components, Dns, Edge, Eviction, Firewall, ImagePulls, Ingress,
    IngressConfig, MAX_DOMAINS, Maintenance, Monitoring, Oidc, Resize, Runtime, Version,
    VolumeBackups, Volumes,
};
use crate::error::InvalidValue;
use crate::guard::{Protocol, Router};
use crate::net::IpRange;
use crate::net::kinds::{LABEL_PATTERN, check_label, host_name, label};
use crate::net::url::https_url;
use crate::plans::Plan;
use crate::ports;
use crate::reader::kinds::{
    Boolean, Declinable, FilePath, PathKind, Placed, choice, list, mapping, named, placed,
    refuse_twice, values,
};
use crate::reader::{Fields, Mapping, declare_mapping};
use crate::registrar::Credentials;
use crate::topology;

impl Mapping for ClusterSpec {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let name = f.required("name", "The cluster's name.", placed(label()));
        let plan = f.required(
            "plan",
            "Topology. `single`: one host with both roles. `clustered`: 1 to 5 masters and 1 to \
             100 workers.",
            Plan::kind(),
        );
        let version = f.required(
            "version",
            "The Kubernetes version, including the patch number.",
            Version::kind(),
        );
        let masters = f.required(
            "masters",
            "The masters, 1 to 5. Use two or four only while scaling. With the \
             single plan, the only host.",
            list(mapping::<ReadHost>()),
        );
        let workers = f.defaulted(
            "workers",
            "The workers, 1 to 100. Must be empty with the single plan.",
            list(mapping::<ReadHost>()),
            json!([]),
        );
        let region = f.optional(
            "region",
            "The value of the label `topology.kubernetes.io/region` on all nodes. Default: no label.",
            topology::name(),
        );
        let ssh = f.defaulted(
            "ssh",
            "SSH settings for all hosts. A host's own `ssh` overrides them field by field.",
            mapping::<SshDefaults>(),
            json!({}),
        );
        let networks = f.defaulted(
            "networks",
            "Pod and Service networking.",
            mapping::<ReadNetworks>(),
            json!({}),
        );
        let dns = f.required("dns", "Public DNS zone and cluster DNS.", mapping::<Dns>());
        let domains = f.defaulted("domains", "The tenant's own host names for applications. Each is served once a TXT record proves its ownership.", list(placed(host_name())).of_length(0..=MAX_DOMAINS), json!([]));
        let oidc = f.optional("oidc", "Login to the API with OpenID Connect. Requires Kubernetes 1.30 or newer. Default: none.", mapping::<Oidc>());
        let broker_login = f.optional("broker_login", "Login to the API with the tokens of a broker, which sets this field. Requires Kubernetes 1.30 or newer. Default: none.", mapping::<super::BrokerLogin>());
        let pod_security = f.optional("pod_security", "The Pod Security level of namespaces that set none. Any level but `privileged` also gives pods the runtime's seccomp profile, and requires Kubernetes 1.25 or newer. Default: `baseline` from that release on.", choice(&[(PRIVILEGED, PRIVILEGED), (BASELINE, BASELINE), (RESTRICTED, RESTRICTED)]));
        let gateway = f.defaulted("gateway", "What serves the host names that no Ingress has: `true` for the Gateway API with Traefik, which requires Kubernetes 1.31 or newer, or another controller's Service as `NAMESPACE/SERVICE:PORT`.", super::gateway::GatewayKind, json!(false));
        let routers = f.required(
            "routers",
            "The edge routers, at least one. They may reach the API servers and the ingress.",
            list(mapping::<RouterEntry>()).of_length(1..=64),
        );
        let brokers = f.defaulted(
            "brokers",
            "The addresses of the brokers that manage the cluster, which the platform sets. Without `firewall.ssh_from`, they may use SSH in place of the routers.",
            list(crate::net::kinds::ip_address()).of_length(0..=64),
            json!([]),
        );
        let edge = f.defaulted(
            "edge",
            "TLS passthrough and route options for the cluster's routes.",
            mapping::<Edge>(),
            json!({}),
        );
        let firewall = f.defaulted(
            "firewall",
            "What the node guards admit besides the cluster's nodes and the routers.",
            mapping::<Firewall>(),
            json!({}),
        );
        let monitoring = f.optional(
            "monitoring",
            "Serve the metrics of each host's node guard on port 9190, and of its registrar on 9181. Default: none.",
            mapping::<Monitoring>(),
        );
        let mut components = f.defaulted(
            "components",
            "Components to install in addition to Kubernetes.",
            mapping::<Components>(),
            json!({}),
        );
        let addons = f.defaulted(
            "addons",
            "Switches add-ons on or off by name, such as `linkerd: true`.",
            named(LABEL_PATTERN, check_label, Boolean),
            json!({}),
        );
        let ingress_config = f.defaulted(
            "ingress_config",
            "Additional ConfigMap keys for the ingress controllers.",
            mapping::<IngressConfig>(),
            json!({}),
        );
        let image_pulls = f.defaulted(
            "image_pulls",
            "Mirrors, private CAs and a proxy for the images that workers pull.",
            mapping::<ImagePulls>(),
            json!({}),
        );
        let eviction = f.defaulted(
            "eviction",
            "How a worker is drained before it is removed, upgraded or resized.",
            mapping::<Eviction>(),
            json!({}),
        );
        let resize = f.defaulted(
            "resize",
            "How a host is resized when its `size` changes.",
            mapping::<Resize>(),
            json!({}),
        );
        let maintenance = f.defaulted(
            "maintenance",
            "How `provisioner maintain` patches each host.",
            mapping::<Maintenance>(),
            json!({}),
        );
        let backup = f.optional(
            "backup",
            "Scheduled backups, run by the masters, or `none`. Default: daily backups to a key that the first `apply` generates beside \
             this file. A cluster that a broker has ordered has the broker's backups instead.",
            Declinable(mapping::<Backup>()),
        );
        let volumes = f.optional(
            "volumes",
            "A fixed number of directories on each worker, as the default storage class `local`. \
             Default: none; claims get volumes on demand.",
            mapping::<Volumes>(),
        );
        let volume_backups = f.defaulted(
            "volume_backups",
            "Where backups keep the data of persistent volumes.",
            mapping::<VolumeBackups>(),
            json!({}),
        );
        let runtime = f.optional(
            "runtime",
            "The container runtime. `docker` requires Kubernetes older than 1.24 and is the \
             default there; newer versions default to `containerd`.",
            choice(&[
                ("containerd", Runtime::Containerd),
                ("docker", Runtime::Docker),
            ]),
        );
        let allow_cgroup_v1 = f.defaulted(
            "allow_cgroup_v1",
            "Accept workers that use cgroup v1, which Kubernetes 1.35 and newer no longer \
             supports by default.",
            Boolean,
            json!(false),
        );
        let bundle = f.optional(
            "bundle",
            "The bundle, a directory or tar archive with everything to install. See `provisioner \
             bundle --help`.",
            PathKind::FileOrDirectory,
        );
        let registry = f.optional(
            "registry",
            "The route registry in which the cluster's host names are leased and announced.",
            mapping::<Registry>(),
        );

        let mut addons = addons.map(BTreeMap::from_iter);
        if let (Some(addons), Some(components)) = (&mut addons, &mut components)
            && let Some(linkerd) = addons.remove("linkerd")
        {
            if components.linkerd && !linkerd {
                let reason = InvalidValue::new("`linkerd: false` contradicts `components.linkerd`");
                f.refuse("addons", reason.help("remove one of the two"));
            }
            components.linkerd = linkerd;
        }
        if let Some(plan) = plan {
            refuse_counts(f, plan, masters.as_deref(), workers.as_deref());
        }
        let hosts: Vec<&ReadHost> = masters
            .iter()
            .flatten()
            .chain(workers.iter().flatten())
            .collect();
        let names: Vec<Placed<String>> = hosts
            .iter()
            .map(|host| &host.name)
            .chain(routers.iter().flatten().map(|router| &router.peer.name))
            .cloned()
            .collect();
        refuse_twice(f, &names, "this name", Clone::clone);
        let addresses: Vec<Placed<IpAddr>> =
            hosts.iter().map(|host| host.address.clone()).collect();
        refuse_twice(f, &addresses, "this address", |address| *address);
        if let Some(networks) = &networks {
            let routers = routers
                .iter()
                .flatten()
                .flat_map(|router| &router.peer.addresses);
            let outside = addresses
                .iter()
                .map(|item| Placed {
                    value: IpRange::single(item.value),
                    position: item.position,
                    field: item.field.clone(),
                })
                .chain(routers.cloned());
            refuse_addresses_inside(f, networks, outside.collect());
            refuse_too_many_hosts(f, networks, hosts.len());
        }
        if let (Some(name), Some(dns)) = (&name, &dns) {
            refuse_long_names(f, name, dns);
        }

        if let (Some(edge), Some(components), Some(registry)) = (&edge, &components, &registry)
            && let Some((option, _)) = edge
                .api
                .policy
                .entries()
                .chain(edge.apps.policy.entries())
                .next()
            && !(components.registrar && registry.is_some())
        {
            let reason = InvalidValue::new(format!(
                "`{option}` has no effect without `registry` and `components.registrar`"
            ));
            f.refuse(
                "edge",
                reason.help(format!("set `{option}` in the routers' route file instead")),
            );
        }
        if components.is_some_and(|it| !it.nodeguard)
            && firewall
                .as_ref()
                .is_some_and(|it| *it != Firewall::default())
        {
            let reason = InvalidValue::new("it has no effect without `components.nodeguard`");
            f.refuse(
                "firewall",
                reason.help("enable the node guard, or remove this section"),
            );
        }
        if let (Some(firewall), Some(networks)) = (&firewall, &networks) {
            let mut vxlan = [networks.vxlan_port, ports::FLANNEL_VXLAN].into_iter();
            if let Some(port) = vxlan.find(|port| {
                firewall
                    .expose
                    .iter()
                    .any(|it| it.covers(Protocol::Udp, *port))
            }) {
                let reason = InvalidValue::new(format!(
                    "`expose` includes UDP {port}, which would open the pod network"
                ));
                f.refuse("firewall", reason.help("leave that port out"));
            }
        }
        if let (Some(domains), Some(dns)) = (&domains, &dns) {
            refuse_twice(f, domains, "this name", Clone::clone);
            refuse_foreign_domains(f, domains, dns);
        }
        if let Some(components) = components {
            let has_routes = components.registrar
                && components.ingress != Ingress::Off
                && registry != Some(None);
            for (field, conflicts, reason) in [
                (
                    "domains",
                    !has_routes && domains.as_ref().is_some_and(|it| !it.is_empty()),
                    "requires `registry`, `components.registrar` and `components.ingress`",
                ),
                (
                    "networks",
                    !components.nodeguard
                        && networks
                            .as_ref()
                            .is_some_and(|it| it.policies == Some(true)),
                    "`policies` requires `components.nodeguard`",
                ),
                (
                    "gateway",
                    gateway
                        .as_ref()
                        .is_some_and(|it| *it != super::Gateway::Off)
                        && (components.ingress == super::Ingress::Off
                            || edge.as_ref().is_some_and(|it| it.apps.passthrough)),
                    "requires `components.ingress`, and does not work with `edge.apps.passthrough`",
                ),
                (
                    "pod_security",
                    components.linkerd && pod_security.flatten() == Some(RESTRICTED),
                    "cannot be `restricted` with Linkerd, whose pods need NET_ADMIN; label single namespaces instead",
                ),
            ] {
                if conflicts {
                    f.refuse(field, InvalidValue::new(reason));
                }
            }
        }
        let host_zones = hosts
            .iter()
            .filter_map(|host| Some((host.name.value.clone(), host.zone.clone()?)))
            .collect();
        let ssh = ssh?;
        let host = |read: ReadHost| read.with(&ssh);
        let spec = Self {
            name: name?.value,
            plan: plan?,
            version: version?,
            masters: masters?.into_iter().map(host).collect(),
            workers: workers?.into_iter().map(host).collect(),
            host_zones,
            region: region?,
            networks: networks?.into(),
            dns: dns?,
            domains: values(domains?),
            oidc: oidc?,
            broker_login: broker_login?,
            pod_security: pod_security?,
            gateway: gateway?,
            brokers: brokers?,
            router_listeners: routers
                .iter()
                .flatten()
                .filter_map(|it| Some((it.peer.name.value.clone(), it.listeners.clone()?)))
                .collect(),
            routers: routers?
                .into_iter()
                .map(|it| Router::from(it.peer))
                .collect(),
            edge: edge?,
            firewall: firewall?,
            monitoring: monitoring?,
            components: components?,
            addons: addons?,
            ingress_config: ingress_config?,
            image_pulls: image_pulls?,
            eviction: eviction?,
            resize: resize?,
            maintenance: maintenance?,
            declines_backup: matches!(backup, Some(Some(None))),
            backup: backup?.flatten(),
            volumes: volumes?,
            volume_backups: volume_backups?,
            runtime: runtime?,
            allow_cgroup_v1: allow_cgroup_v1?,
            bundle: bundle?,
            registry: registry?,
        };
        Firewall::check(f, &spec);
        // Backups and the broker's records hold cluster files with such entries, and those must stay readable.
        for reason in Firewall::ssh_conflicts(&spec) {
            f.warn("firewall", reason);
        }
        if !spec.firewall.extra_addresses.is_empty() && spec.networks.wireguard != Some(false) {
            let reason =
                InvalidValue::new("`extra_addresses` requires `networks.wireguard: false`");
            f.refuse(
                "firewall",
                reason
                    .help("to keep WireGuard, list those addresses in `from` of `expose` entries"),
            );
        }
        Some(spec)
    }
}

declare_mapping! {
    /// The route registry, as its operators reach it.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Registry {
        /// The https:// URLs of all registries. Each is tried.
        pub addresses: Vec<String> = required(list(placed(https_url())).of_length(1..=16)) => values(addresses?),
        /// CA bundle (PEM) for verifying the registries' certificates. Default: the system's CAs.
        pub ca: Option<PathBuf> = optional(FilePath),
        /// Operator credentials for the registry: `certificate` and `key`, or `token`.
        pub credentials: Credentials = required(mapping::<Credentials>()),
    }
    check(f) {
        if let Some(addresses) = &addresses {
            refuse_twice(f, addresses, "this registry", |url| {
                url.to_ascii_lowercase()
            });
        }
    }
}
