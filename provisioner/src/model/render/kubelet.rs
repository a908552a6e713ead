//! kubelet.

use agent::component::{Authority, Certificate, Component, File, Probe, Shared, Trace};
use agent::sha256;
use config::cluster::{Host, Runtime};
use config::ports::KUBELET;
use serde_json::json;

use super::unit::{self, CommandLine};
use super::{
    Context, authority, client, containerd, empty, flannel, images, item, kubeconfig, name_servers,
    nth, pod_security, reserved, shared, text, unit_file, yaml,
};

/// The first minor release whose configuration has `failCgroupV1`.
const FAIL_CGROUP_V1: u16 = 31;

/// The first whose kubelet tells at once that it has become ready (kubernetes/kubernetes#112618).
const TELLS_AT_ONCE: u16 = 26;

/// Processes and threads that one pod may have. A host with 4 GiB has about 30,000 in all.
const POD_PIDS: u32 = 4096;

/// It sorts early, so the distribution's and the operator's own files override it.
const LIMITS_FILE: &str = "/etc/sysctl.d/10-gatehouse-limits.conf";
const LIMITS: &str = "\
# All pods share these limits. The kernel's defaults stop log collectors and Elasticsearch.
fs.inotify.max_user_instances = 8192
fs.inotify.max_user_watches = 524288
vm.max_map_count = 524288
";

pub(crate) const CONFIG: &str = "/etc/kubernetes/kubelet.yaml";
pub(super) const STEM: &str = "/etc/kubernetes/pki/kubelet";

pub(super) fn certificate(host: &Host) -> Certificate {
    let user = format!("system:node:{}", host.name);
    Certificate {
        // Not the loopback's names: by those, workers verify API servers.
        names: vec![host.name.clone(), host.address.to_string()],
        server: true,
        ..client(STEM, Authority::Cluster, &user, Some("system:nodes"))
    }
}

pub(super) fn component(context: &Context<'_>) -> Component {
    const KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";
    let host = context.host;
    let user = certificate(host).common_name;
    let command = CommandLine::new(context.stack, "kubelet")
        .flag("config", CONFIG)
        .flag("kubeconfig", KUBECONFIG)
        .flag("hostname-override", &host.name)
        .flag("node-ip", host.address)
        .flag("volume-plugin-dir", "/var/lib/kubelet/volume-plugins");
    let (runtime, command) = match context.stack.runtime {
        Runtime::Docker => (
            "docker.service",
            command
                .flag("container-runtime", "docker")
                .flag("network-plugin", "cni")
                .flag("cni-bin-dir", super::pod_addresses::plugins())
                .flag("cni-conf-dir", flannel::CNI_FOLDER)
                .flag(
                    "pod-infra-container-image",
                    images::reference(context, "images/pause.tar"),
                ),
        ),
        Runtime::Containerd => (
            "containerd.service",
            command.flag("container-runtime", "remote").flag(
                "container-runtime-endpoint",
                format!("unix://{}", containerd::SOCKET),
            ),
        ),
    };
    let names = format!("ExecStartPre={}", name_servers::SCRIPT);
    // It mounts, enters namespaces and writes control groups: there is little to keep from it. Pods outlive it.
    let own = [
        names.as_str(),
        "ExecStartPre=-/lib/systemd/systemd-sysctl --prefix=fs.inotify --prefix=vm.max_map_count",
        "RuntimeDirectory=kubelet",
        "KillMode=process",
        super::OUTLIVES_PODS,
    ];
    let mut component = Component {
        files: vec![
            item("kubelet"),
            item("cni/bridge"),
            item("cni/host-local"),
            item("cni/loopback"),
            item("cni/portmap"),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            kubeconfig::file(KUBECONFIG, &user, STEM),
            config_file(context, STEM),
            text(LIMITS_FILE, LIMITS),
            name_servers::script(context),
            unit_file(
                "kubelet.service",
                unit::service(
                    "Kubernetes' kubelet",
                    &format!("{runtime} flanneld.service"),
                    &command,
                    &[&own, unit::PROGRAMS],
                ),
            ),
        ],
        certificates: vec![certificate(host)],
        unit: Some("kubelet.service"),
        ready: Some(Probe::Get {
            url: "http://127.0.0.1:10248/healthz".to_owned(),
            ca: None,
            identity: None,
        }),
        interrupts: Some("kubectl logs and exec on this worker"),
        leaves: vec![
            Trace::Processes("kubepods".to_owned()),
            Trace::Folder("/var/lib/kubelet".to_owned()),
            Trace::Folder("/var/log/pods".to_owned()),
            Trace::Folder("/var/log/containers".to_owned()),
            Trace::Folder("/run/netns/cni-*".to_owned()),
            Trace::Chains("KUBE-".to_owned()),
            Trace::Chains("CNI-".to_owned()),
        ],
        ..empty("kubelet")
    };
    let mark = context.reserved.map(|_| text(reserved::mark(), ""));
    component.files.extend(mark);
    component
}

/// A running kubelet does not restart for the seccomp default alone, because that ends every `kubectl exec` and `logs`.
fn config_file(context: &Context<'_>, stem: &str) -> File {
    let has_seccomp = context.stack.release.is_current()
        && pod_security::level(context.spec, context.stack).is_some();
    let without = sha256::of(config(context, stem, false));
    File {
        live: has_seccomp && context.kubelet_config == Some(&without),
        ..text(CONFIG, config(context, stem, has_seccomp))
    }
}

fn config(context: &Context<'_>, stem: &str, has_seccomp: bool) -> String {
    let spec = context.spec;
    let mut config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "port": KUBELET,
        "readOnlyPort": 0,
        "tlsCertFile": format!("{stem}.crt"),
        "tlsPrivateKeyFile": format!("{stem}.key"),
        "tlsMinVersion": "VersionTLS12",
        "authentication": {
            "anonymous": {"enabled": false},
            "webhook": {"enabled": true},
            "x509": {"clientCAFile": authority(Authority::Cluster)},
        },
        "authorization": {"mode": "Webhook"},
        "clusterDomain": spec.dns.cluster_domain.as_str(),
        "clusterDNS": [nth(&spec.networks.services, super::DNS_SERVICE).to_string()],
        "resolvConf": name_servers::RESOLV_CONF,
        "cgroupDriver": context.cgroup_driver.name(),
        "makeIPTablesUtilChains": true,
        // They affect the pod's own network namespace only.
        "allowedUnsafeSysctls": super::ingress::SYSCTLS.map(|(name, _)| name),
        // Swap is looked at before a host is set up. Later it makes pods slow; a kubelet that will not start loses them.
        "failSwapOn": false,
        "podPidsLimit": POD_PIDS,
        "evictionHard": {
            "memory.available": "100Mi",
            "nodefs.available": "1Gi",
            "nodefs.inodesFree": "5%",
            "imagefs.available": "1Gi",
        },
    });
    if let Some(size) = context.reserved {
        reserved::configure(&mut config, context.role, size);
    }
    if has_seccomp {
        config["seccompDefault"] = true.into();
    }
    if context.stack.kubernetes.minor >= FAIL_CGROUP_V1 {
        // As with swap, preflight is who refuses such a host.
        config["failCgroupV1"] = false.into();
    }
    if context.stack.kubernetes.minor < TELLS_AT_ONCE {
        // It finds out at its next look, by default 10 s later. Only what has changed is told so often; the rest as by default.
        config["nodeStatusUpdateFrequency"] = "2s".into();
        config["nodeStatusReportFrequency"] = "5m".into();
    }
    yaml::document(&config)
}
