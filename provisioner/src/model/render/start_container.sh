#!/bin/sh
# Starts and removes a container of the pause image, through containerd, its shim and runc.
# Arguments: ctr, runc, the image, and the exit status for a runtime that has no pause image yet.
ctr=$1 runc=$2 reference=$3 without_image=$4 id=gatehouse-check
ctr() { "$ctr" --namespace=k8s.io "$@"; }
remove() { ctr tasks delete --force "$id"; ctr containers delete "$id"; } >/dev/null 2>&1

exec 9>/run/containerd/gatehouse-check.lock && flock 9 || exit
# During an upgrade, only the previous bundle's image may be there.
images=$(ctr images list --quiet "name==\"$reference\"" 'labels.gatehouse==bundle,name~=pause') || exit
image=$(echo "$images" | head -n 1)
[ -n "$image" ] || { echo "the image $reference is missing" >&2; exit "$without_image"; }
remove
ctr run --detach --null-io --runc-binary="$runc" --cgroup="/$id" "$image" "$id"
status=$?
remove
exit "$status"
