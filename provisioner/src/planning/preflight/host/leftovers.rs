//! Another Kubernetes, container runtime or pod network on the host, or what is left of one.

use super::Host;

/// Runtimes use the first network configuration by name.
const OWN_CNI_CONFIG: &str = "10-gatehouse.conflist";

/// Devices of flannel, the bridge plugin, Calico, Cilium, Weave and kube-proxy's IPVS mode.
const DEVICES: [&str; 6] = [
    "flannel.1",
    "cni0",
    "vxlan.calico",
    "cilium_host",
    "weave",
    "kube-ipvs0",
];

/// Files with which kubeadm's nodes prove who they are.
const KUBEADM: [&str; 3] = [
    "/etc/kubernetes/admin.conf",
    "/etc/kubernetes/kubelet.conf",
    "/etc/kubernetes/pki/ca.key",
];

pub(super) fn check(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    let (facts, setup) = (host.seen.facts, &host.seen.facts.setup);
    for component in &host.components {
        let Some(unit) = component.unit else { continue };
        let installs = host.installs(component.name);
        let is_used = facts.units.get(unit).is_some_and(|it| {
            it.enabled || matches!(it.state.as_str(), "active" | "activating" | "reloading")
        });
        if installs && is_used {
            wrong(
                true,
                format!(
                    "{unit} is running or enabled, and does not belong to this cluster: run \
                     `systemctl disable --now {unit}`, or remove its package"
                ),
            );
        }
        if let Some(path) = setup.overrides.get(unit) {
            let what = format!("the drop-in {path} replaces the command line of {unit}");
            wrong(installs, format!("{what}: remove the file, or its package"));
        }
    }
    let is_foreign =
        |path: &&str| facts.files.contains_key(*path) && !facts.receipt.iter().any(|it| it == path);
    if let Some(path) = KUBEADM.into_iter().find(is_foreign)
        && host.installs("flannel")
    {
        let fix = "run `kubeadm reset` if kubeadm created it, or move /etc/kubernetes away";
        wrong(true, format!("{path} belongs to another cluster: {fix}"));
    }
    if let Some(first) = setup.cni_configs.first()
        && first.as_str() < OWN_CNI_CONFIG
        && host.view.runs_pods(host.seen.role)
    {
        wrong(
            host.installs("kubelet"),
            format!(
                "/etc/cni/net.d/{first} would configure the pod network instead of flannel: \
                 remove the file"
            ),
        );
    }
    let devices = DEVICES.into_iter().filter(|it| setup.devices.contains(*it));
    for device in devices.filter(|_| host.installs("flannel")) {
        let fix = format!("remove that network and reboot, or `ip link delete {device}`");
        wrong(
            true,
            format!("the device {device} belongs to another pod network: {fix}"),
        );
    }
}
