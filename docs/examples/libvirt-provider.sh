#!/bin/sh
# A host provider for libvirt: one virtual machine per key. docs/operator/broker/host-providers.md explains the setup.
# Run it as root on the hypervisor. It needs virsh, qemu-img, xorriso, jq and flock.
set -eu
umask 077

: "${LIBVIRT_DEFAULT_URI:=qemu:///system}"
: "${DIRECTORY:=/var/lib/libvirt/images/gatehouse}"
# Every disk is an overlay of this image, so never modify it.
: "${IMAGE:=/var/lib/libvirt/images/debian-13-genericcloud-amd64.qcow2}"
: "${DISK_SIZE:=40G}"
# `qemu` emulates the CPU, which is too slow for anything but tests.
: "${DOMAIN_TYPE:=kvm}"
# A bridge to a /24 that the routers and the broker can reach. PREFIX.FIRST to PREFIX.LAST are for this script alone.
: "${BRIDGE:=br0}" "${PREFIX:=10.0.7}" "${FIRST:=10}" "${LAST:=250}"
: "${GATEWAY:=$PREFIX.1}" "${NAME_SERVER:=$GATEWAY}"
export LIBVIRT_DEFAULT_URI LC_ALL=C

fail() {
    echo "libvirt-provider: $1" >&2
    exit "${2:-1}"
}

# name FIELD: a field of the request that is safe in paths and XML.
name() {
    printf '%s' "$request" | jq -er --arg field "$1" '.[$field] | strings | select(test("\\A[a-z0-9][a-z0-9-]{0,199}\\z"))' ||
        fail "the request has no valid $1"
}

read_key() {
    key=$(name key)
    domain=gatehouse-$key home=$DIRECTORY/$key
    # Written first and deleted last, so that `list` also finds half-created machines.
    record=$DIRECTORY/$key.json
}

read_size() {
    size=$(name size)
    case $size in
        small) cpus=2 memory_mib=4096 ;;
        medium) cpus=4 memory_mib=8192 ;;
        large) cpus=8 memory_mib=16384 ;;
        *) fail "unknown size $size" ;;
    esac
}

read_record() {
    number=$(jq -er .number "$record") && uuid=$(jq -er .uuid "$record") || exit
    address=$PREFIX.$number mac=$(printf '52:54:00:67:68:%02x' "$number")
}

# records ARGUMENT...: runs jq on the array of all records.
records() {
    all=$(find "$DIRECTORY" -maxdepth 1 -name '*.json' -exec cat {} +) || exit
    printf '%s' "$all" | jq --slurp "$@"
}

lock() {
    exec 9>"$DIRECTORY/lock"
    flock 9
}

# is_listed [--all]: whether the domain runs, or exists. An unreachable libvirt is an error, not an absent domain.
is_listed() {
    domains=$(virsh list --name "$@") || exit
    printf '%s\n' "$domains" | grep -qxF "$domain"
}

reserve_address() {
    cluster=$(name cluster)
    # shellcheck disable=SC2016 # jq's variables
    number=$(records --argjson first "$FIRST" --argjson last "$LAST" '[range($first; $last + 1)] - map(.number) | .[0]')
    [ "$number" != null ] || fail "no free address in $PREFIX.$FIRST-$LAST" 69
    jq -n --arg cluster "$cluster" --arg key "$key" --argjson number "$number" --arg uuid "$(cat /proc/sys/kernel/random/uuid)" \
        '{$cluster, $key, $number, $uuid}' >"$record.new"
    sync "$record.new"
    mv "$record.new" "$record"
    sync "$DIRECTORY"
}

# A new disk, and a cloud-init NoCloud seed with the broker's user data.
create_files() {
    rm -rf "$home"
    mkdir -m 711 "$home"
    qemu-img create -q -f qcow2 -F qcow2 -b "$IMAGE" "$home/disk.qcow2" "$DISK_SIZE"
    printf '%s' "$request" | jq -er .user_data >"$home/user-data" || fail 'the request has no user_data: give the broker an SSH key'
    # A repeated request has another key, so this one is kept for the response.
    printf '%s' "$request" | jq -er .host_key >"$home/host-key.pub"
    echo "{instance-id: $uuid, local-hostname: $key}" >"$home/meta-data"
    cat >"$home/network-config" <<END
version: 2
ethernets:
  eth0:
    match: {macaddress: "$mac"}
    set-name: eth0
    addresses: [$address/24]
    routes: [{to: 0.0.0.0/0, via: $GATEWAY}]
    nameservers: {addresses: [$NAME_SERVER]}
END
    xorriso -as mkisofs -quiet -volid cidata -joliet -rock -output "$home/seed.iso" \
        "$home/meta-data" "$home/user-data" "$home/network-config"
}

# The tenant is root, so clean-traffic keeps it from using another machine's MAC or IP address.
define() {
    cat >"$home/domain.xml" <<END
<domain type='$DOMAIN_TYPE'>
  <name>$domain</name>
  <uuid>$uuid</uuid>
  <memory unit='MiB'>$memory_mib</memory>
  <vcpu>$cpus</vcpu>
  <os><type>hvm</type></os>
  <features><acpi/></features>
  <cpu mode='host-model'/>
  <devices>
    <disk type='file' device='disk'>
      <driver name='qemu' type='qcow2'/><source file='$home/disk.qcow2'/><target dev='vda' bus='virtio'/>
    </disk>
    <disk type='file' device='disk'>
      <driver name='qemu' type='raw'/><source file='$home/seed.iso'/><target dev='vdb' bus='virtio'/><readonly/>
    </disk>
    <interface type='bridge'>
      <source bridge='$BRIDGE'/><mac address='$mac'/><model type='virtio'/>
      <filterref filter='clean-traffic'><parameter name='IP' value='$address'/></filterref>
    </interface>
    <serial type='pty'><log file='$home/console.log'/></serial>
    <rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>
    <video><model type='vga'/></video>
  </devices>
</domain>
END
    virsh -q define --validate "$home/domain.xml" >&2
}

# The broker waits for SSH and for cloud-init.
boot() {
    virsh -q autostart "$domain" >&2
    is_listed || virsh -q start "$domain" >&2
}

acquire() {
    read_key
    read_size
    lock
    [ -e "$record" ] || reserve_address
    read_record
    if ! is_listed --all; then
        create_files
        define
    fi
    boot
    jq -n --arg id "$domain" --arg address "$address" --arg host_key "$(cat "$home/host-key.pub")" \
        '{$id, $address, $host_key, cloud_init: true}'
}

clusters() {
    lock
    records '{clusters: map(.cluster) | unique}'
}

list() {
    cluster=$(name cluster)
    lock
    # shellcheck disable=SC2016 # jq's variables
    records --arg cluster "$cluster" '{hosts: map(select(.cluster == $cluster) | {key, id: "gatehouse-\(.key)"})}'
}

resize() {
    read_key
    read_size
    lock
    [ -e "$record" ] || fail "$key has no machine"
    read_record
    define
    exec 9>&-
    # A running machine gets its new definition at the next start.
    if is_listed && ! virsh dominfo "$domain" | grep -qx "CPU(s): *$cpus"; then
        virsh -q shutdown "$domain" >&2
        for _ in $(seq 60); do
            is_listed || break
            sleep 2
        done
        if is_listed; then virsh -q destroy "$domain" >&2; fi
    fi
    boot
}

# Deleting the disk is the reimage.
release() {
    read_key
    lock
    if is_listed; then virsh -q destroy "$domain" >&2; fi
    if is_listed --all; then virsh -q undefine --managed-save "$domain" >&2; fi
    rm -rf "$home"
    rm -f "$record"
}

case ${1-} in
    acquire | clusters | list | resize | release) ;;
    *) fail "usage: $0 acquire|clusters|list|resize|release <REQUEST" 2 ;;
esac
request=$(head -c 65536)
# QEMU's user must reach the disks.
install -d -m 711 "$DIRECTORY"
"$1"
