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

start_traffic
RELEASE=', {version: 1.34.4, kubernetes: 1.34.3, bundle: bundle.tar}'
describe edge-1 edge-2 edge-3
apply
# shellcheck disable=SC2016 # for the host's shell
expect 0 "$(sha256sum bundle.tar/router | cut -c 1-64)" ssh edge-3 'readlink /proc/$(systemctl show -P MainPID gatehouse-router)/exe'
expect 0 '"role": *"edge"' ssh edge-3 /opt/gatehouse/bin/nodeguard status --json
no_request_failed

expect 0 '' ssh edge-1 provisioner fleet upgrade --wait
eventually page
bind_to shop second
expect 0 '' provisioner platform plan
expect 0 'clusters: 1' provisioner platform status
