//! Which name servers pods ask for what is outside of the cluster: the host's own.

use agent::component::File;
use agent::layout::RESOLV_CONFS;

use super::{Context, text};

/// Where kubelet finds them. Its folder is the unit's own.
pub(super) const RESOLV_CONF: &str = "/run/kubelet/resolv.conf";

/// The program that writes the file when kubelet starts.
pub(super) const SCRIPT: &str = "/etc/kubernetes/name-servers";

pub(super) fn script(context: &Context<'_>) -> File {
    let (sources, own, address) = (
        RESOLV_CONFS.join(" "),
        RESOLV_CONFS[0],
        context.host.address,
    );
    let script = format!(
        r#"#!/bin/sh
# Tells pods which name servers this host asks. Run by kubelet.service.
set -eu
output={RESOLV_CONF}
# In a pod, the loopback is the pod's own: CoreDNS would forward to itself.
loopback='^nameserver[[:space:]]+(127\.|(::1|0\.0\.0\.0)([[:space:]]|$))'
rm -f "$output"
for source in {sources}; do
    grep -sEv "$loopback" "$source" | grep -q '^nameserver[[:space:]]' || continue
    if grep -Eq "$loopback" "$source"; then grep -Ev "$loopback" "$source" >"$output"; else ln -s "$source" "$output"; fi
    exit
done
# CoreDNS does not start without any. Unless a resolver listens here, the host refuses at once.
{{ grep -sE '^(search|options)' {own} || :; echo 'nameserver {address}'; }} >"$output"
"#
    );
    File {
        mode: 0o755,
        ..text(SCRIPT, script)
    }
}
