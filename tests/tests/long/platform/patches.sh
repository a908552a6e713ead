# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables
# Nobody runs a command to patch a host. The window is always open, so that the scenario does not wait for a Sunday.

EDGE='edge-1 edge-2 edge-3'
STATE=/var/lib/gatehouse/patches/state.json

boot() { ssh -n -oConnectTimeout=3 "$1" cat /proc/sys/kernel/random/boot_id; }
is_patched() { ssh -n "$1" dpkg-query -W patched | grep 2; }
has_rebooted() { now=$(boot "$1") && [ "$now" != "$(cat "$1.boot")" ]; }
status_has() { { provisioner platform status || true; } | grep -- "$1"; }
patiently() { eventually "$@" || eventually "$@"; }
never() { ! "$@"; }
# The first updates come a day after the timer's installation.
skip_notice() {
    eventually ssh -n "$1" test -e $STATE
    ssh -n "$1" "sed -i 's/\"since\":[0-9]*/\"since\":0/' $STATE"
}

describe edge-1 edge-2 edge-3
sed -i 's/^broker: {/&maintenance: {check_every: 30s, window: "00:00-24:00"}, /; /^  cluster:/d' platform.yaml
apply
dns edge-1 edge-2 edge-3
open_shop
through_broker host-1
for host in $EDGE host-1; do
    boot "$host" >"$host.boot"
    printf %s "$SECURITY_UPDATE" | ssh "$host" sh -s reboot
done
echo 'deb [trusted=yes] http://127.0.0.1:9/debian ./' | ssh edge-2 'cat >/etc/apt/sources.list.d/dead.list'

# No host is patched while another is down.
start_traffic
ssh edge-3 systemctl stop gatehouse-broker
skip_notice edge-1
eventually status_has 'updates of edge-1 were postponed: edge-3 is down'
never is_patched edge-1
ssh edge-3 systemctl start gatehouse-broker

# A host that cannot read one of its mirrors gets the other updates, and reports the failure.
while [ ! -e stop ]; do
    for host in $EDGE; do curl -sk --max-time 1 --output /dev/null "https://$(address "$host"):8444/" || printf '%s ' "$host"; done
    echo
    sleep 0.5
done >down &
watcher=$!
skip_notice edge-2
skip_notice edge-3
for host in $EDGE; do
    patiently has_rebooted "$host"
    is_patched "$host"
done
no_request_failed
wait "$watcher"
never grep ' edge' down
expect 1 'security updates of edge-2 have failed' provisioner platform status
never status_has 'updates of edge-[13]'

# The distribution's own timer has installed a kernel on the cluster's host.
ssh host-1 touch /run/reboot-required
patiently has_rebooted host-1
is_patched host-1
eventually page
eventually provisioner fleet status shop
expect 0 'maintain in [56] days' provisioner fleet status shop
verify_shop
