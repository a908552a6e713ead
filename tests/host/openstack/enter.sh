#!/bin/sh
# `enter.sh ROOT migrate` or `enter.sh ROOT serve DIRECTORY`: runs services.sh in the root, in the caller's network namespace.
# No mount or process outlives it. `serve` leaves the root as it is, and writes its logs to DIRECTORY.
set -eu

[ $$ = 1 ] || exec unshare --mount --pid --uts --ipc --propagation private --fork --kill-child "$0" "$@"
root=$1
if [ "$2" = serve ]; then
    mkdir "$3/layers"
    mount -t tmpfs tmpfs "$3/layers"
    mkdir "$3/layers/upper" "$3/layers/work" "$3/layers/root"
    root=$3/layers/root
    mount -t overlay -o "lowerdir=$1,upperdir=$3/layers/upper,workdir=$3/layers/work" overlay "$root"
    mount --bind "$3" "$root/srv"
fi
mount -t proc proc "$root/proc"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/dev/shm"
mount --bind -o ro "${0%/*}" "$root/mnt"
hostname localhost
exec env -i PATH=/usr/sbin:/usr/bin HOME=/root LC_ALL=C.UTF-8 chroot "$root" sh /mnt/services.sh "$2"
