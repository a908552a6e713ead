# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables

POOL='host-1 spare'
describe edge-1 edge-2 edge-3
apply
dns edge-1 edge-2 edge-3

# With any one host off, the others serve. Orders need the broker's host.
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
provisioner backup key --output backup.key >backup.pub
expect 0 Wrote provisioner platform backup create --recipients backup.pub --output platform.backup
expect 0 verified provisioner platform backup verify platform.backup --identity backup.key
head -c -1 platform.backup >truncated
expect 1 'is damaged' provisioner platform backup verify truncated --identity backup.key
restore() { provisioner platform restore platform.backup --identity backup.key --yes "$@"; }
expect 1 'nothing is restored' restore
playground unplug edge-1
page_from edge-2
page_from edge-3
expect 22 'error: 50[234]' osb GET shop

# The broker's host is lost.
dns edge-2 edge-3
describe edge-2 edge-3
expect 1 'platform restore' provisioner platform apply --yes --abandon edge-1
expect 0 'fleet is paused' restore --abandon edge-1
bind_to shop second

# It returns, and runs no second broker.
playground plug edge-1
sleep 15
expect 3 activating ssh edge-1 systemctl is-active gatehouse-broker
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
