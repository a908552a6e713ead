//! The Pod Security Standard `baseline` as data, from which both an admission policy and a query for existing pods follow.
//!
//! The rules are those of Kubernetes 1.34 for Linux (<https://kubernetes.io/docs/concepts/security/pod-security-standards/>).

use serde_json::json;

/// A field of a pod's spec, and the values that it may have if it is set.
pub(crate) struct Rule {
    /// Field names separated by dots. `[*]` follows a list.
    pub path: String,
    pub allowed: Vec<&'static str>,
}

type Table = &'static [(&'static str, &'static [&'static str])];

const CAPABILITIES: &str = "securityContext.capabilities.add[*]";
/// With these, an init container configures its own pod's network, as Linkerd's does.
const MESH_CAPABILITIES: [&str; 2] = ["NET_ADMIN", "NET_RAW"];
const PROFILES: &[&str] = &["RuntimeDefault", "Localhost"];

#[rustfmt::skip]
const OF_POD: Table = &[
    ("hostNetwork", &["false"]),
    ("hostPID", &["false"]),
    ("hostIPC", &["false"]),
    ("volumes[*].hostPath.path", &[]),
    ("securityContext.sysctls[*].name", &[
        "kernel.shm_rmid_forced", "net.ipv4.ip_local_port_range", "net.ipv4.ip_local_reserved_ports",
        "net.ipv4.ip_unprivileged_port_start", "net.ipv4.ping_group_range", "net.ipv4.tcp_fin_timeout",
        "net.ipv4.tcp_keepalive_intvl", "net.ipv4.tcp_keepalive_probes", "net.ipv4.tcp_keepalive_time", "net.ipv4.tcp_rmem",
        "net.ipv4.tcp_syncookies", "net.ipv4.tcp_wmem",
    ]),
];

#[rustfmt::skip]
const OF_POD_AND_CONTAINER: Table = &[
    ("securityContext.seccompProfile.type", PROFILES),
    ("securityContext.appArmorProfile.type", PROFILES),
    ("securityContext.seLinuxOptions.type", &["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"]),
    ("securityContext.seLinuxOptions.user", &[""]),
    ("securityContext.seLinuxOptions.role", &[""]),
];

#[rustfmt::skip]
const OF_CONTAINER: Table = &[
    ("securityContext.privileged", &["false"]),
    ("securityContext.procMount", &["Default"]),
    ("ports[*].hostPort", &["0"]),
    (CAPABILITIES, &[
        "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "SETFCAP", "SETGID",
        "SETPCAP", "SETUID", "SYS_CHROOT",
    ]),
    ("livenessProbe.httpGet.host", &[""]),
    ("livenessProbe.tcpSocket.host", &[""]),
    ("readinessProbe.httpGet.host", &[""]),
    ("readinessProbe.tcpSocket.host", &[""]),
    ("startupProbe.httpGet.host", &[""]),
    ("startupProbe.tcpSocket.host", &[""]),
    ("lifecycle.postStart.httpGet.host", &[""]),
    ("lifecycle.preStop.httpGet.host", &[""]),
];

/// The rules, which have the same paths in the same order with and without a service mesh.
pub(crate) fn rules(is_meshed: bool) -> Vec<Rule> {
    let rule = |prefix: &str, (path, allowed): &(&str, &[&'static str])| Rule {
        path: format!("{prefix}{path}"),
        allowed: allowed.to_vec(),
    };
    let mut rules = Vec::from_iter(
        OF_POD
            .iter()
            .chain(OF_POD_AND_CONTAINER)
            .map(|it| rule("", it)),
    );
    for list in ["containers", "initContainers", "ephemeralContainers"] {
        for entry in OF_CONTAINER.iter().chain(OF_POD_AND_CONTAINER) {
            let mut rule = rule(&format!("{list}[*]."), entry);
            if is_meshed && list == "initContainers" && entry.0 == CAPABILITIES {
                rule.allowed.extend(MESH_CAPABILITIES);
            }
            rules.push(rule);
        }
    }
    rules
}

impl Rule {
    /// The CEL expression that holds if the pod `object` complies.
    pub(crate) fn expression(&self) -> String {
        self.condition("object.spec", &self.path, 0)
    }

    fn condition(&self, value: &str, path: &str, depth: usize) -> String {
        let optional = |path: &str| format!("{value}.?{}", path.replace('.', ".?"));
        let allowed = json!(self.allowed);
        match path.split_once("[*]") {
            Some((list, rest)) => {
                let item = format!("item{depth}");
                let condition = self.condition(&item, rest.trim_start_matches('.'), depth + 1);
                format!("{}.orValue([]).all({item}, {condition})", optional(list))
            }
            None if path.is_empty() => format!("string({value}) in {allowed}"),
            None => format!(
                "!{}.hasValue() || string({value}.{path}) in {allowed}",
                optional(path)
            ),
        }
    }

    /// What a pod that does not comply is told.
    pub(crate) fn requirement(&self) -> String {
        match &self.allowed[..] {
            [] | [""] => format!("spec.{} must not be set", self.path),
            allowed => format!(
                "spec.{} must be unset or one of {}",
                self.path,
                json!(allowed)
            ),
        }
    }

    /// Whether all these values, separated by spaces, are allowed.
    pub(crate) fn allows(&self, values: &str) -> bool {
        values
            .split_whitespace()
            .all(|it| self.allowed.contains(&it))
    }
}
