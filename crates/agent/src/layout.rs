//! Where things lie on a host. Everything that is made there begins with one of these paths, or stands in the receipt.

use crate::component::{Authority, Shared};

/// Items of bundles by their SHA-256.
pub const STORE: &str = "/opt/gatehouse/store";
/// Links to items of the store, by their names in the bundle: `/opt/gatehouse/bin/etcd`, `/opt/gatehouse/bin/cni/bridge`.
pub const BIN: &str = "/opt/gatehouse/bin";
/// The folder of what the provisioner knows of a host: its receipt.
pub const STATE: &str = "/var/lib/gatehouse";
/// The record of valid and revoked credentials. It is written without the lock, and so is not in the receipt.
pub const CREDENTIALS: &str = "/var/lib/gatehouse/credentials";
/// The directory with the volumes' images and their mount points.
pub const VOLUME_ROOT: &str = "/var/lib/gatehouse-storage";
/// The directory with the static volumes of the setting `volumes`.
pub const STATIC_VOLUME_ROOT: &str = "/var/lib/gatehouse-volumes";
/// The file that exists once a host's data is on its data disk.
pub const DATA_DISK_MARKER: &str = "/etc/gatehouse-disk";
/// The unit that mounts that disk.
pub const DATA_DISK_UNIT: &str = "gatehouse-disk.service";
/// What lasts until the next boot: the agent, the lock.
pub const RUNTIME: &str = "/run/gatehouse";
/// Its modification time is that of the last attempt to install packages.
pub const PACKAGES_TRIED: &str = "/run/gatehouse/packages-tried";
/// Units.
pub const UNITS: &str = "/etc/systemd/system";
/// The kubeconfig of the cluster's administrator, on a master.
pub const ADMIN_KUBECONFIG: &str = "/etc/kubernetes/admin.conf";
/// The certificate and key of etcd's administrator, without `.crt` and `.key`.
pub const ETCD_ADMIN: &str = "/etc/etcd/pki/root";

/// The registrar's configuration.
pub const REGISTRAR_CONFIG: &str = "/etc/gatehouse/registrar.yaml";
/// The host's token for the route registry.
pub const REGISTRAR_TOKEN: &str = "/etc/gatehouse/registrar.token";

/// flannel's VXLAN device.
pub const FLANNEL_DEVICE: &str = "flannel.1";
/// The file that names the host's pod subnet.
pub const FLANNEL_SUBNET: &str = "/run/flannel/subnet.env";

/// The host's own file, then those in which local resolvers list their upstream servers.
pub const RESOLV_CONFS: [&str; 4] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
    "/run/dnsmasq/resolv.conf",
];

/// What serves on a master, in the order in which it stops.
pub const MASTER_UNITS: [&str; 4] = [
    "kube-scheduler.service",
    "kube-controller-manager.service",
    "kube-apiserver.service",
    "etcd.service",
];

/// Where key material that masters share lies.
#[must_use]
pub fn shared(shared: Shared) -> &'static str {
    match shared {
        Shared::AuthorityCertificate(Authority::Cluster) => "/etc/kubernetes/pki/ca.crt",
        Shared::AuthorityKey(Authority::Cluster) => "/etc/kubernetes/pki/ca.key",
        Shared::AuthorityCertificate(Authority::Etcd) => "/etc/etcd/pki/ca.crt",
        Shared::AuthorityKey(Authority::Etcd) => "/etc/etcd/pki/ca.key",
        Shared::AuthorityCertificate(Authority::FrontProxy) => {
            "/etc/kubernetes/pki/front-proxy-ca.crt"
        }
        Shared::AuthorityKey(Authority::FrontProxy) => "/etc/kubernetes/pki/front-proxy-ca.key",
        Shared::ServiceAccountKey => "/etc/kubernetes/pki/service-accounts.key",
        Shared::ServiceAccountPublic => "/etc/kubernetes/pki/service-accounts.pub",
        Shared::Encryption => "/etc/kubernetes/pki/encryption.yaml",
    }
}

/// Where a program of the bundle is executed from.
#[must_use]
pub fn program(item: &str) -> String {
    format!("{BIN}/{item}")
}

/// Where an item of the bundle lies in a host's store.
#[must_use]
pub fn item(sha256: &str) -> String {
    format!("{STORE}/{sha256}")
}

/// Whether a path is that of an item, and so means nothing else to a shell.
#[must_use]
pub fn is_item(path: &str) -> bool {
    let name = path.strip_prefix(STORE).and_then(|it| it.strip_prefix('/'));
    name.is_some_and(|it| it.len() == 64 && it.bytes().all(|it| it.is_ascii_hexdigit()))
}

/// Where it is noted that a component is being changed. What is noted there was not finished.
#[must_use]
pub fn unfinished(component: &str) -> String {
    format!("{STATE}/unfinished/{component}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_hash_in_the_store_is_an_item() {
        assert!(is_item(&item(&"a0".repeat(32))));
        for other in [item(""), item(&"; ".repeat(32)), "/bin/true".to_owned()] {
            assert!(!is_item(&other), "{other}");
        }
    }
}
