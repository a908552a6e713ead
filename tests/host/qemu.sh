# shellcheck shell=sh disable=SC2154 # root and target are those of ./x
# The Debian of hosts that have a kernel of their own (tests/src/hosts/real_host/qemu.rs); read by ./x.
set -eu

# Makes it unless it is there already: stock Debian 12, whose kernel is the oldest supported one. A copy of both recipes marks it.
qemu_root() (
    hosts=$target/hosts
    recipe=$hosts/qemu-recipe
    mkdir -p "$hosts" && exec 9>"$hosts/qemu.lock" && flock 9 || return
    cat "$root/tests/host/root.sh" "$root/tests/host/qemu.sh" >"$recipe" || return
    if cmp -s "$recipe" "$hosts/qemu/gatehouse-host-root"; then return; fi
    rm -rf --one-file-system "$hosts/qemu"
    make_host_root "$hosts/qemu" bookworm linux-image-cloud-amd64
)
