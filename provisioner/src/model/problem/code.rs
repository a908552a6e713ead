//! The kinds of problem.

/// The kind of a problem. Scripts match its name in JSON, so a variant is never renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[cfg_attr(test, derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum Code {
    /// Cluster DNS, the ingress controller or Linkerd lacks objects or pods, or the ingress controller mishandles a request.
    Addon,
    /// No API server responds.
    ApiUnavailable,
    /// Scheduled backups fail or are late.
    BackupOverdue,
    /// The broker is down or paused, or reports a problem.
    Broker,
    /// The bundle is damaged or too old, or does not run on a host.
    Bundle,
    /// A certificate has expired, or expires soon.
    CertificateExpiry,
    /// A unit is not running, or a change to it is unfinished.
    Component,
    /// The file or an option is invalid, or conflicts with the installation or the backup.
    Configuration,
    /// A custom domain is not verified or not served.
    Domain,
    /// A PodDisruptionBudget allows no eviction.
    DrainBlocked,
    /// etcd's data or keys are lost, or its members disagree.
    EtcdData,
    /// An etcd member does not respond.
    EtcdMembers,
    /// etcd's database is full or nearly full.
    EtcdSize,
    /// A node guard does not enforce, has a stale peer list, or would block SSH or a router.
    Firewall,
    /// The hosts in the file conflict with the recorded ones.
    HostList,
    /// A host fails a preflight check.
    HostRequirement,
    /// A host cannot be reached, locked or inspected.
    HostUnreachable,
    /// The platform file drops an account, a plan, a release or a host that clusters use.
    InUse,
    /// An Ingress is rejected, or lacks a protection that it asks for.
    Ingress,
    /// A pod runs without Linkerd's proxy.
    MeshProxy,
    /// A router cannot use mutual TLS to the ingress.
    MutualTls,
    /// A worker's NetworkPolicy rules are out of date.
    NetworkPolicy,
    /// A node is NotReady, not registered, or still cordoned.
    Node,
    /// A check could not run, which does not count as healthy.
    NotChecked,
    /// The OIDC provider's keys cannot be fetched.
    Oidc,
    /// Packets between hosts and pods are lost.
    PodNetwork,
    /// A host does not announce its route, or not with the current settings.
    Route,
    /// A router does not serve the cluster or the broker.
    Router,
    /// A worker cannot start a container.
    Runtime,
    /// The Kubernetes version is a downgrade, or skips a minor version.
    UpgradePath,
    /// A component's version is unsupported, or has a known fault.
    Version,
    /// A volume is lost, stopped or not mounted, or cannot leave its worker.
    Volume,
    /// A volume's backup failed.
    VolumeBackup,
    /// An admission webhook has no ready pod, and rejects requests.
    Webhook,
    /// A tunnel is down, stale or impossible.
    Wireguard,
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    #[test]
    fn the_troubleshooting_page_lists_every_code() {
        let page = include_str!("../../../../docs/operator/troubleshooting.md");
        for code in super::Code::value_variants() {
            let name = serde_json::to_value(code).unwrap();
            assert!(
                page.contains(&format!("\n| `{}` |", name.as_str().unwrap())),
                "{name}"
            );
        }
    }
}
