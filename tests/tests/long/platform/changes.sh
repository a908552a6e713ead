# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables

describe edge-1
expect 0 'is valid' provisioner platform check
(umask 77 && echo 'ssh-ed25519 AAAA' >public.key)
sed '/^edge:/s/}, /, ssh: {key: public.key}}/' platform.yaml >wrong.yaml
expect 1 'public.key' provisioner platform check --file wrong.yaml
apply
expect 1 'has no etcd' provisioner platform etcd defragment --yes
ssh edge-1 'rm /opt/gatehouse/bundles/*/kubelet'
expect 1 'lacks files' provisioner platform status
apply
dns edge-1
open_shop

# A new router is closed to clients until the cluster admits it.
start_traffic
ssh edge-1 provisioner fleet pause
describe edge-1 edge-2 edge-3
expect 1 'stays closed' provisioner platform apply --yes
expect 28 '' page_from edge-2
ssh edge-1 provisioner fleet resume
apply
page_from edge-2
no_request_failed
dns edge-1 edge-2 edge-3

# Another build of each binary.
cp -r bundle.tar/ next
for name in router nodeguard provisioner; do echo >>"next/$name" && update_manifest next "$name"; done
start_traffic
MORE='bundle: next'
describe edge-1 edge-2 edge-3
apply
# shellcheck disable=SC2016 # for the host's shell
expect 0 "$(sha256sum next/router | cut -c 1-64)" ssh edge-3 'readlink /proc/$(systemctl show -P MainPID gatehouse-router)/exe'
expect 0 '(0 outdated)' sh -c 'provisioner fleet status || true'
expect 0 'maintained: 3' provisioner platform maintain --reboot --yes
no_request_failed

# The commands that it shares with clusters.
start_traffic
provisioner platform certs status --json >before
expect 0 '^Done' provisioner platform certs renew --yes
provisioner platform certs status --json >after
expect 0 true jq -se 'map(map(select(.common_name).expires)) | (.[0] | max) < (.[1] | min)' before after
expect 0 'edge-3: .* MiB' provisioner platform etcd defragment --yes
expect 0 'No host is locked' provisioner platform lock show
no_request_failed

# The first host is removed.
dns edge-2 edge-3
start_traffic
describe edge-2 edge-3
apply
no_request_failed
expect 0 'broker  *on edge-[23]; clusters: 1' provisioner platform status
expect 2 'No such file' ssh edge-1 ls /var/lib/gatehouse/platform.json
sed 's/bundle: [a-z.]*/&-missing/' platform.yaml >elsewhere.yaml
expect 0 'clusters: 1' provisioner platform status --file elsewhere.yaml
bind_to shop second

expect 0 '1 patched' ssh edge-2 provisioner fleet maintain --wait
expect 0 'Debian.*Linux' ssh edge-2 provisioner fleet status shop
eventually page
verify_shop

expect 1 'has 1 cluster' provisioner platform destroy --yes
expect 0 'edge-3 *reset' provisioner platform destroy --yes --abandon-clusters
expect 2 'No such file' ssh edge-2 ls /var/lib/gatehouse/backups
expect 0 '' provisioner platform destroy --yes
