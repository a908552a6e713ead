//! The host's kernel and distribution, and settings that break a cluster now or at the next reload or reboot.

use agent::facts::{Condition, SysctlSetting};

use super::Host;
use crate::model::render::flannel;
use crate::model::untrusted;

/// The node guard's minimum.
const MIN_KERNEL: (u32, u32) = (6, 1);
/// The first with `LoadCredential=`.
const MIN_SYSTEMD: u32 = 247;

pub(super) fn check(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    versions(host, wrong);
    sysctls(host, wrong);
    let (facts, system) = (host.seen.facts, &host.seen.facts.setup.system);
    let has_swap = facts.machine.swap_bytes > 0;
    if has_swap && host.has("kubelet") {
        wrong(
            host.installs("kubelet"),
            "swap is enabled, so pod memory limits are not enforced: run `swapoff -a`, and remove the swap entry from /etc/fstab".to_owned(),
        );
    }
    if let Some(file) = system
        .networkd_file
        .as_ref()
        .filter(|_| host.has("flannel"))
    {
        let file = untrusted::line(file);
        wrong(
            host.installs("kubelet"),
            format!(
                "{file} also matches the pod network's devices, so systemd-networkd would disconnect pods: restrict its \
                 [Match] section to the host's own devices"
            ),
        );
    }
    for condition in &system.conditions {
        let what = match condition {
            Condition::Selinux => {
                "SELinux is enforcing, now or after a reboot, and Gatehouse has no policy for it: run `setenforce 0`, and set \
                 SELINUX=permissive in /etc/selinux/config"
            }
            Condition::NftablesFlush => {
                "nftables.service flushes the whole ruleset when it reloads or restarts, and Gatehouse's rules are missing until \
                 they are repaired: disable it, or remove `flush ruleset` from /etc/nftables.conf and from its ExecStop="
            }
            Condition::NetworkManager if host.has("flannel") => {
                "NetworkManager may reconfigure the pod network's devices: add \
                 `unmanaged-devices+=interface-name:cni0;interface-name:flannel.1;interface-name:gatehouse0` to the [keyfile] \
                 section of a file in /etc/NetworkManager/conf.d, and reload it"
            }
            // Not an error: cloud-init itself may be running the provisioner.
            Condition::CloudInit if host.is_new() => {
                "cloud-init has not finished, and may still install packages or reboot: run `cloud-init status --wait` first"
            }
            Condition::SwapAtBoot if host.has("kubelet") && !has_swap => {
                "/etc/fstab enables swap at the next boot: remove the entry"
            }
            _ => continue,
        };
        wrong(
            *condition == Condition::Selinux && host.is_new(),
            what.to_owned(),
        );
    }
}

/// Whether it is Debian or a derivative, or unknown.
pub(super) fn is_debian(host: &Host<'_>) -> bool {
    let names = &host.seen.facts.setup.system.distributions;
    names.is_empty() || names.contains("debian") || names.contains("ubuntu")
}

/// Whether the support matrix has it, or it is unknown.
fn is_tested(system: &str) -> bool {
    system.is_empty()
        || ["Debian GNU/Linux 12 ", "Debian GNU/Linux 13 "]
            .iter()
            .any(|it| system.starts_with(it))
}

fn versions(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    let facts = host.seen.facts;
    let (kernel, name) = (&facts.machine.kernel, &facts.machine.system);
    let mut numbers = kernel.split(['.', '-']).map_while(|it| it.parse().ok());
    if numbers
        .next()
        .zip(numbers.next())
        .is_some_and(|it| it < MIN_KERNEL)
        && host.has("nodeguard")
    {
        let (major, minor) = MIN_KERNEL;
        wrong(
            host.installs("nodeguard"),
            format!(
                "it runs Linux {kernel}, and the node guard needs {major}.{minor}: boot a newer kernel, or use Debian 12 or 13"
            ),
        );
    }
    if let Some(version) = facts.setup.system.systemd.filter(|it| *it < MIN_SYSTEMD) {
        wrong(
            host.is_new(),
            format!(
                "{name} has systemd {version}, and Gatehouse's units need {MIN_SYSTEMD}: use Debian 12 or 13"
            ),
        );
    } else if host.is_new() && !is_tested(name) {
        wrong(
            false,
            format!("its distribution, {name}, is untested: prefer Debian 12 or 13"),
        );
    }
}

fn sysctls(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    let drop_in = |path: &str| Some(path.split_once("/sysctl.d/")?.1.to_owned());
    for component in &host.components {
        for (name, wanted) in component.sysctls {
            let overrides = |it: &&SysctlSetting| {
                it.name == *name
                    && it.value != *wanted
                    && drop_in(&it.file).is_none_or(|it| Some(it) > drop_in(flannel::SYSCTL))
            };
            // The last, because Debian 12's 99-sysctl.conf is only a link to /etc/sysctl.conf.
            if let Some(setting) = host.seen.facts.setup.system.sysctls.iter().rfind(overrides) {
                let [file, value] = [&setting.file, &setting.value].map(|it| untrusted::line(it));
                wrong(
                    host.installs(component.name),
                    format!(
                        "{file} sets {name} to {value}, which breaks the pod network whenever the file is loaded: remove \
                         that line, or set it to {wanted}"
                    ),
                );
            }
        }
    }
}
