# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables

POOL='host-1 spare'
describe edge-1 edge-2 edge-3
apply
dns edge-1 edge-2 edge-3

# With any one host off, the others serve.
playground kill edge-3
open_shop
playground on edge-3
eventually provisioner platform status
playground kill edge-2
expect 1 'the lock of edge-2 is unknown' provisioner platform lock show
expect 1 '"code": "host-unreachable"' provisioner platform plan --json
page_from edge-1
page_from edge-3
playground on edge-2
eventually provisioner platform status

# A member whose database is damaged rejoins in one run, and its data is kept.
ssh edge-2 'systemctl stop etcd && head -c 1M /dev/urandom >/var/lib/etcd/data/member/snap/db'
apply
ssh edge-2 'ls -d /var/lib/etcd/data.before-*'
eventually provisioner platform status
provisioner backup key --output backup.key >backup.pub
expect 0 Wrote provisioner platform backup create --recipients backup.pub --output platform.backup
expect 0 verified provisioner platform backup verify platform.backup --identity backup.key
head -c -1 platform.backup >truncated
expect 1 'is damaged' provisioner platform backup verify truncated --identity backup.key
restore() { provisioner platform restore platform.backup --identity backup.key --yes "$@"; }
expect 1 'nothing is restored' restore
expect 0 'verified  route registry' provisioner platform backup rehearse platform.backup --identity backup.key

# A host is cut off, and abandoned.
playground unplug edge-1
page_from edge-2
page_from edge-3
dns edge-2 edge-3
bind_to shop second
describe edge-2 edge-3
apply --abandon edge-1

# It returns, and its broker has no store.
playground plug edge-1
expect 0 'unavailable\|refused\|connect' ssh edge-1 'curl -sS 127.0.0.1:9445/healthz || true'
playground kill edge-1

# A backup needs no quorum. Then all hosts are lost.
playground kill edge-3
rm platform.backup
expect 0 'no quorum' provisioner platform backup --recipients backup.pub --output platform.backup
playground kill edge-2
describe e4
expect 0 'fleet is paused' restore
dns e4
page
expect 0 shop kubectl get deployments
ssh e4 provisioner fleet resume
ssh e4 provisioner fleet store resolve
create blog
bind_to blog first
expect 0 'clusters: 2' provisioner platform status
verify_shop
