#!/bin/sh
# Cargo's target runner: `isolated.sh BINARY ARGUMENT...`, once for each test. A test of tests/, or a round of a benchmark, runs as root in
# mount, network and PID namespaces of its own, and fails if it leaves anything there. Every other test needs no root, but gets a
# network namespace if it has it: a port that it has closed could otherwise be opened by a test that runs at the same time.
set -eu

case "${CARGO_PKG_NAME-} $* " in
    *' --list '*) exec "$@" ;;
    'gatehouse-tests '* | */one_round-*) ;;
    *)
        [ -n "${GATEHOUSE_MAY_UNSHARE-}" ] || exec "$@"
        exec unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"
        ;;
esac
[ $$ = 1 ] || [ "$(id -u)" = 0 ] || exec sudo --preserve-env "$0" "$@"
[ $$ = 1 ] || exec unshare --mount --net --pid --uts --ipc --propagation private --fork --kill-child --mount-proc "$0" "$@"

root=${0%/tests/host/*}
PATH=$PATH:/usr/sbin:/sbin
. "$root/tests/host/leftovers.sh"

# own_tmp PATH...: a /tmp of our own, in which these paths are still there.
own_tmp() {
    mkdir /dev/shm/kept
    for path in "$@"; do
        case $path in /tmp/?*) top=${path#/tmp/} top=${top%%/*} ;; *) continue ;; esac
        if [ -e "/dev/shm/kept/$top" ] || [ ! -d "/tmp/$top" ]; then continue; fi
        mkdir "/dev/shm/kept/$top"
        mount --bind "/tmp/$top" "/dev/shm/kept/$top"
    done
    # The hosts' disks are here. With the default of half the memory, the last host of a large scenario fails its check for free space.
    mount -t tmpfs -o mode=1777,size=80% tmpfs /tmp
    for kept in /dev/shm/kept/*; do
        [ -d "$kept" ] || continue
        mkdir "/tmp/${kept##*/}"
        mount --move "$kept" "/tmp/${kept##*/}"
        rmdir "$kept"
    done
    rmdir /dev/shm/kept
    # Not the one below the new /tmp.
    cd "$PWD"
}

mkdir -p /run/netns
# Our copies of the machine's named namespaces would vanish when their owner deletes them, and count as a change.
umount --quiet --lazy /run/netns/* || :
mount -t tmpfs tmpfs /run/netns
mount -t sysfs sysfs /sys
mount -t tmpfs -o mode=1777 tmpfs /dev/shm
# No test reaches a public server. Parsing Debian's whole trust store would cost each TLS client up to 0.1 s, so one root is left.
[ ! -r /etc/ssl/certs/ca-certificates.crt ] || (
    # The working directory stays the one below the mount. Keycloak does not start without Java's own store.
    cd /etc/ssl/certs
    mount -t tmpfs -o mode=755 tmpfs /etc/ssl/certs
    sed /END.CERTIFICATE/q ca-certificates.crt >/etc/ssl/certs/ca-certificates.crt
    [ ! -d java ] || cp -r java /etc/ssl/certs
)
ip link set lo up
own_tmp "$root" "$1" "${XDG_CACHE_HOME:-$HOME}" "${GATEHOUSE_KUBE_DIR-}" "${GATEHOUSE_KUBE_PREVIOUS_DIR-}" \
    "${GATEHOUSE_KUBE_DOCKER_DIR-}"
nothing_left_by env -u TMPDIR "$@"
