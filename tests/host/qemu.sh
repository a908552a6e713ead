# shellcheck shell=sh disable=SC2154 # root and target are those of ./x
# The Debian of hosts that have a kernel of their own (tests/src/hosts/real_host/qemu.rs); read by ./x.
set -eu

# qemu_root RELEASE: makes a stock Debian with its kernel, unless it is there already. A copy of both recipes marks it.
qemu_root() (
    hosts=$target/hosts
    machine=$hosts/qemu-$1
    recipe=$machine.recipe
    mkdir -p "$hosts" && exec 9>"$machine.lock" && flock 9 || return
    cat "$root/tests/host/root.sh" "$root/tests/host/qemu.sh" >"$recipe" || return
    if cmp -s "$recipe" "$machine/gatehouse-host-root"; then return; fi
    rm -rf --one-file-system "$machine"
    make_host_root "$machine" "$1" linux-image-cloud-amd64
)
