# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables

# The released provisioner installs its own binaries.
cp -r bundle.tar/ old
for name in router nodeguard provisioner provisioner-agent; do
    cp "$GATEHOUSE_PLATFORM_RELEASE/$name" old && update_manifest old "$name"
done
BUNDLE=old
describe edge-1 edge-2 edge-3
expect 0 '^Done' "$GATEHOUSE_PLATFORM_RELEASE/provisioner" platform apply --yes
dns edge-1 edge-2 edge-3
open_shop
expect 0 'clusters: 1' provisioner platform status
eventually sh -c "provisioner fleet status shop --json | jq -e '.backups[0]'"

start_traffic
RELEASE=', {version: 2.0.0, kubernetes: 1.34.3, bundle: bundle.tar}'
describe edge-1 edge-2 edge-3
# The migration is killed when the records are in etcd, and the leases perhaps not.
provisioner platform apply --yes >killed 2>&1 &
run=$!
ssh edge-1 timeout 600 sh -c "'until [ -e /var/lib/gatehouse/broker/broker.redb.migrated ]; do sleep 0.02; done'" || { cat killed && false; }
kill -KILL "$run"
apply
eventually is_healthy
expect 0 'host-1 .* leased' provisioner pool status
# shellcheck disable=SC2016 # for the host's shell
expect 0 "$(sha256sum bundle.tar/router | cut -c 1-64)" ssh edge-3 'readlink /proc/$(systemctl show -P MainPID gatehouse-router)/exe'
expect 0 '"role": *"edge"' ssh edge-3 /opt/gatehouse/bin/nodeguard status --json
no_request_failed

# Another host has all that the first had: records, backups, the old bundle and the SSH key.
backup=$(provisioner fleet status shop --json | jq -er '.backups[0].path')
ssh edge-1 systemctl stop gatehouse-broker
eventually sh -c 'provisioner fleet status | grep "edge-[23] (leader)"'
expect 0 verified provisioner fleet run shop backup verify "$backup"
expect 0 '' provisioner fleet upgrade --wait
ssh edge-1 systemctl start gatehouse-broker
eventually page
bind_to shop second
expect 0 '' provisioner platform plan
eventually is_healthy
verify_shop
