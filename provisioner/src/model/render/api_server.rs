//! kube-apiserver.

use agent::component::{Authority, Component, Shared, Trace};
use agent::layout;
use config::cluster::broker_login;
use config::ports::API_SERVER;
use serde_json::{Value, json};

use super::unit::{self, CommandLine};
use super::{
    Context, api_answers, authority, client, egress, empty, etcd_endpoint, item, network_policy,
    nth, oidc, pod_security, server, shared, text, unit_file, yaml,
};

/// As whom API servers call kubelets. `manifests` gives this user its rights there.
pub(super) const USER: &str = "kube-apiserver";

/// Subresources that lead into pods and nodes.
const WAYS_IN: [&str; 6] = [
    "pods/exec",
    "pods/attach",
    "pods/portforward",
    "pods/proxy",
    "nodes/proxy",
    "services/proxy",
];

const AUDIT_POLICY: &str = "/etc/kubernetes/audit-policy.yaml";
const READINESS_POLICY: &str = "/etc/kubernetes/readiness-policy.jsonl";

pub(super) fn component(context: &Context<'_>) -> Component {
    const SERVER: &str = "/etc/kubernetes/pki/apiserver";
    const ETCD: &str = "/etc/kubernetes/pki/apiserver-etcd";
    const KUBELET: &str = "/etc/kubernetes/pki/apiserver-kubelet";
    const PROXY: &str = "/etc/kubernetes/pki/front-proxy";
    let (spec, host) = (context.spec, context.host);
    let domain = &spec.dns.cluster_domain;
    let any = if host.address.is_ipv4() {
        "0.0.0.0"
    } else {
        "::"
    };
    let mut command = CommandLine::new(context.stack, "kube-apiserver")
        .flag("advertise-address", host.address)
        .flag("bind-address", any)
        .flag("secure-port", API_SERVER)
        .flag("tls-cert-file", format!("{SERVER}.crt"))
        .flag("tls-private-key-file", format!("{SERVER}.key"))
        .flag("tls-min-version", "VersionTLS12")
        // Only this host's member: when masters come and go, no other API server has to know.
        .flag("etcd-servers", etcd_endpoint())
        .flag("etcd-cafile", authority(Authority::Etcd))
        .flag("etcd-certfile", format!("{ETCD}.crt"))
        .flag("etcd-keyfile", format!("{ETCD}.key"))
        .flag(
            "encryption-provider-config",
            layout::shared(Shared::Encryption),
        )
        .flag("client-ca-file", authority(Authority::Cluster))
        .flag("authorization-mode", "Node,RBAC,ABAC")
        .flag("authorization-policy-file", READINESS_POLICY)
        .flag("enable-admission-plugins", admission_plugins(context))
        .flag("allow-privileged", true)
        .flag("profiling", false)
        .flag(
            "kubelet-certificate-authority",
            authority(Authority::Cluster),
        )
        .flag("kubelet-client-certificate", format!("{KUBELET}.crt"))
        .flag("kubelet-client-key", format!("{KUBELET}.key"))
        // Masters know no names of nodes.
        .flag("kubelet-preferred-address-types", "InternalIP")
        .flag(
            "requestheader-client-ca-file",
            authority(Authority::FrontProxy),
        )
        .flag("requestheader-allowed-names", "front-proxy")
        .flag("requestheader-extra-headers-prefix", "X-Remote-Extra-")
        .flag("requestheader-group-headers", "X-Remote-Group")
        .flag("requestheader-username-headers", "X-Remote-User")
        .flag("proxy-client-cert-file", format!("{PROXY}.crt"))
        .flag("proxy-client-key-file", format!("{PROXY}.key"))
        // No kube-proxy runs on masters: Services are reached by the addresses of their pods.
        .flag("enable-aggregator-routing", true)
        .flag(
            "service-account-issuer",
            format!("https://kubernetes.default.svc.{domain}"),
        )
        .flag(
            "service-account-key-file",
            layout::shared(Shared::ServiceAccountPublic),
        )
        .flag(
            "service-account-signing-key-file",
            layout::shared(Shared::ServiceAccountKey),
        )
        .flag("service-account-lookup", true)
        .flag("service-cluster-ip-range", spec.networks.services)
        // For so long it says that it is not ready and serves on, so that balancers lead their clients elsewhere.
        .flag("shutdown-delay-duration", "3s")
        .flag("audit-policy-file", AUDIT_POLICY)
        .flag("audit-log-path", "/var/log/kubernetes/audit.log")
        .flag("audit-log-maxage", 30)
        .flag("audit-log-maxbackup", 10)
        .flag("audit-log-maxsize", 100);
    let mut after = "etcd.service".to_owned();
    if spec.broker_login.is_some() {
        command = command.flag("authentication-config", oidc::RELOADED_AUTHENTICATION);
        // If the relay is not up yet, the API server rejects the broker's tokens for ten seconds.
        after = format!("{after} {}", agent::oidc::UNIT);
    }
    let optional = [
        (
            "authentication-config",
            "/etc/kubernetes/authentication.json",
            (spec.oidc.is_some() && spec.broker_login.is_none())
                .then(|| oidc::authentication(spec)),
        ),
        (
            "egress-selector-config-file",
            "/etc/kubernetes/egress.json",
            crate::model::stack::filters_egress(spec).then(egress::selector),
        ),
        (
            "admission-control-config-file",
            pod_security::ADMISSION,
            pod_security::admission(spec, context.stack),
        ),
    ];
    let mut settings = Vec::new();
    for (flag, path, content) in optional {
        if let Some(content) = content {
            command = command.flag(flag, path);
            settings.push(text(path, format!("{content:#}\n")));
        }
    }
    // For the OIDC relay's certificate. Go still reads the system's CAs from /etc/ssl/certs.
    let trust = spec.has_token_issuer().then(|| {
        format!(
            "Environment=SSL_CERT_FILE={}",
            authority(Authority::Cluster)
        )
    });
    let own = [
        "LogsDirectory=kubernetes",
        "LogsDirectoryMode=0700",
        "LimitNOFILE=65536",
        super::OUTLIVES_PODS,
        // It would wait a minute for watches, which never end by themselves. Three seconds of it are the delay above.
        "TimeoutStopSec=8",
    ];
    let mut certificate = server(client(SERVER, Authority::Cluster, USER, None), host);
    certificate.names.extend([
        "kubernetes".to_owned(),
        "kubernetes.default".to_owned(),
        "kubernetes.default.svc".to_owned(),
        format!("kubernetes.default.svc.{domain}"),
        nth(&spec.networks.services, 1).to_string(),
        format!("api-{}.{}", spec.name, spec.dns.zone),
    ]);
    let mut component = Component {
        files: vec![
            item("kube-apiserver"),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            shared(Shared::AuthorityCertificate(Authority::Etcd)),
            shared(Shared::AuthorityCertificate(Authority::FrontProxy)),
            shared(Shared::AuthorityKey(Authority::FrontProxy)),
            shared(Shared::ServiceAccountKey),
            shared(Shared::ServiceAccountPublic),
            shared(Shared::Encryption),
            text(READINESS_POLICY, abac_policy(context)),
            text(AUDIT_POLICY, yaml::document(&audit_policy())),
            unit_file(
                "kube-apiserver.service",
                unit::service(
                    "Kubernetes API server",
                    &after,
                    &command,
                    &[&own, trust.as_deref().as_slice(), unit::CONFINED],
                ),
            ),
        ],
        certificates: vec![
            certificate,
            client(ETCD, Authority::Etcd, "kube-apiserver", None),
            client(KUBELET, Authority::Cluster, USER, None),
            client(PROXY, Authority::FrontProxy, "front-proxy", None),
        ],
        unit: Some("kube-apiserver.service"),
        ready: Some(api_answers()),
        interrupts: Some("requests to this API server"),
        leaves: vec![Trace::Folder("/var/log/kubernetes".to_owned())],
        ..empty("kube-apiserver")
    };
    component.files.extend(settings);
    component
}

/// Rights that the platform depends on: a tenant can remove any RBAC binding, but cannot edit a file on a master. Registrars and
/// the workers' balancers request `/readyz` without a certificate.
fn abac_policy(context: &Context<'_>) -> String {
    let readiness =
        json!({"group": "system:unauthenticated", "readonly": true, "nonResourcePath": "/readyz"});
    // The account's administrators cannot lock themselves out.
    let admins = context.spec.broker_login.as_ref().map(|_| {
        let group = format!("{}{}", broker_login::PREFIX, broker_login::ADMINS);
        json!({"group": group, "namespace": "*", "resource": "*", "apiGroup": "*", "nonResourcePath": "*"})
    });
    let rules = [readiness].into_iter().chain(admins).chain(
        network_policy::rights()
            .into_iter()
            .filter(|_| context.stack.network_policy),
    );
    rules.map(|it| json!({"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": it}).to_string() + "\n").collect()
}

/// Who changed what, without what stands in secrets; who read secrets; and who entered a pod or used a proxy. Not what the
/// cluster's own parts look at all day long.
fn audit_policy() -> Value {
    json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        "omitStages": ["RequestReceived"],
        "rules": [
            // First, since their verb is `get` when they come as WebSockets.
            {
                "level": "Metadata",
                "resources": [{"group": "", "resources": WAYS_IN}],
            },
            {
                "level": "None",
                "resources": [
                    {"group": "", "resources": ["events"]},
                    {"group": "events.k8s.io", "resources": ["events"]},
                    {"group": "coordination.k8s.io", "resources": ["leases"]},
                ],
            },
            {
                "level": "None",
                "userGroups": ["system:nodes"],
                "verbs": ["get", "list", "watch"],
            },
            {
                "level": "None",
                "users": [
                    "system:kube-controller-manager",
                    "system:kube-scheduler",
                    "system:kube-proxy",
                    "system:apiserver",
                ],
                "verbs": ["get", "list", "watch"],
            },
            {
                "level": "None",
                "nonResourceURLs": ["/healthz*", "/livez*", "/readyz*", "/version", "/openapi*"],
            },
            {
                "level": "Metadata",
                "resources": [
                    {"group": "", "resources": ["secrets", "serviceaccounts/token"]},
                    {"group": "authentication.k8s.io", "resources": ["tokenreviews"]},
                ],
            },
            {"level": "None", "verbs": ["get", "list", "watch"]},
            {"level": "Metadata"},
        ],
    })
}

/// With `externalIPs`, anyone who may create a Service can intercept an address, or close a port of a worker (CVE-2020-8554).
fn admission_plugins(context: &Context<'_>) -> &'static str {
    match context.stack.kubernetes.minor {
        ..21 => "NamespaceLifecycle,NodeRestriction,ServiceAccount",
        21.. => "DenyServiceExternalIPs,NamespaceLifecycle,NodeRestriction,ServiceAccount",
    }
}
