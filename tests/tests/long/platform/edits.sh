# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables

edit() { sed "$1" platform.yaml >edited.yaml; }
apply_edited() { provisioner platform apply --file edited.yaml --yes "$@"; }

POOL='host-1 spare'
# By default, the firewall would keep a replaced broker out before the agent can reject it.
CLUSTER=', firewall: {ssh_from: [10.77.0.0/24]}'
describe edge-1
echo 'accounts: [{name: admin}, {name: idle}]' >>platform.yaml
apply
dns edge-1

# A clean host that has lost the broker's key is enrolled again.
ssh host-1 sed -i /gatehouse-broker/d .ssh/authorized_keys
expect 0 'host-1 again' provisioner platform apply --yes
open_shop
expect 0 'host-1 .* leased' provisioner pool status
expect 0 'Nothing to do' provisioner platform plan

# What is in use is refused or named, before any change.
start_traffic
edit 's/{name: admin}, //'
expect 1 'account admin has the cluster' apply_edited
edit 's/name: host-1,/name: other,/; s/name: single,/name: small,/'
expect 1 'host-1 .* is leased' apply_edited
grep -q 'plan single leaves the catalog' output
edit 's/reboot-required]/&, timeout: 20m/'
expect 2 'maintenance.timeout: 20m (is rolled out to the cluster' provisioner platform plan --file edited.yaml
osb GET shop

# A denied visitor gets no connection, and the operator at the same address keeps SSH and the platform.
no_request_failed
awk 'BEGIN { for (n = 0; n < 100000; n++) printf "32.%d.%d.%d/30\n", n / 8192, n / 32 % 256, n % 32 * 8 }' >blocklist.txt
edit '1i deny: {ranges: [10.0.0.0/8], files: [blocklist.txt]}'
expect 0 'deny.ranges: 100001 ' apply_edited
expect 28 '' page
expect 0 deny-list ssh edge-1 /opt/gatehouse/bin/nodeguard status
expect 0 'Nothing to do' provisioner platform plan --file edited.yaml
expect 0 '' provisioner platform status --file edited.yaml
echo '<html>' >>blocklist.txt
expect 1 'blocklist.txt:100001:1' apply_edited
apply
expect 2 'No such file' ssh edge-1 ls /etc/nodeguard/deny.d/platform.txt
start_traffic

# A locked account keeps its clusters and its password. A colleague's old file does not undo that.
edit 's/{name: admin}, {name: idle}/{name: admin, locked: true}/'
expect 0 '- accounts.idle' apply_edited
expect 22 401 osb GET shop
expect 0 ' Ready ' kubectl get nodes
expect 1 'update your copy' env USER=colleague provisioner platform apply --yes
expect 0 '^Done' env USER=colleague provisioner platform apply --yes --revert
osb GET shop

expect 0 'binding-.* first' provisioner fleet run shop credentials list
apply --new-password admin --revoke-bindings
expect 22 401 osb GET shop
eventually sh -c 'kubectl get nodes 2>&1 | grep -q "logged in"'
rm netrc
bind_to shop second

# A restore beside the running platform is refused.
provisioner backup key --output backup.key >backup.pub
expect 0 Wrote provisioner platform backup create --recipients backup.pub --output platform.backup
cp platform.yaml old.yaml
describe e4
echo 'accounts: [{name: admin}, {name: idle}]' >>platform.yaml
expect 1 'still responds' provisioner platform restore platform.backup --identity backup.key --yes
no_request_failed

# After a real restore, the cluster rejects the old broker.
playground unplug edge-1
expect 0 'fleet is paused' provisioner platform restore platform.backup --identity backup.key --yes
dns e4
playground plug edge-1
expect 1 'has replaced this one' provisioner platform --file old.yaml fleet run shop certs renew --yes
page
verify_shop
