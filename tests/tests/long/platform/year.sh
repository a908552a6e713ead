# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables
# The clock starts 400 days ago and ends today. clock.c does not reach pods, systemd and static binaries, which need the
# cluster's certificates to be valid today. The routers' short-lived client certificates are not, so mutual TLS is off.

EDGE='edge-1 edge-2 edge-3' POOL='host-1 spare'

set_clock() {
    echo "== $1 days ago"
    printf %03d "$1" 1<>"$GATEHOUSE_CLOCK"
    for host in $EDGE $POOL; do ssh "$host" 'cat 1<>/etc/clock' <"$GATEHOUSE_CLOCK"; done
}

# Whether everything that expires outlasts the next step.
is_renewed() {
    for host in $EDGE; do
        openssl s_client -connect "$(address "$host"):443" -servername broker.k8s.example.org | openssl x509 -noout -checkend $((41 * 86400)) || return
    done
    ssh edge-1 provisioner fleet list --json | jq -en 'input | ., all(.health == "healthy" and .certificate_days > 120)'
}

cp -r bundle.tar/ dynamic
for pair in router:router provisioner:provisioner provisioner:provisioner-agent; do
    strip -o "dynamic/${pair#*:}" "$(dirname "$(readlink .bin/stage)")/examples/dynamic-${pair%:*}"
    update_manifest dynamic "${pair#*:}"
done
ln -sf "$PWD/dynamic/provisioner" .bin
ln -sfn dynamic bundle.tar
for host in $EDGE $POOL; do
    ssh "$host" 'cat >/usr/lib/clock.so && echo /usr/lib/clock.so >>/etc/ld.so.preload' <"$LD_PRELOAD"
    # The hourly timer follows the real clock.
    printf '[Timer]\nOnUnitActiveSec=10\n' | ssh "$host" install -D -m 644 /dev/stdin /etc/systemd/system/gatehouse-renew.timer.d/soon.conf
done
set_clock 400

describe edge-1 edge-2 edge-3
# A step of the clock could end in a maintenance window, and the file's command would reboot the cluster.
sed -i 's/cluster: {/&edge: {mutual_tls: false}, /; s/broker: {/&maintenance: {check_every: 20s, window: never}, backups: {every: 0}, /' platform.yaml
apply
dns edge-1 edge-2 edge-3
for days in $(seq 360 -40 0); do
    set_clock "$days"
    [ "$days" != 360 ] || open_shop
    eventually is_renewed
    eventually page
done

expect 0 'Nothing to do' provisioner platform apply
bind_to shop second
create blog
bind_to blog first
verify_shop
