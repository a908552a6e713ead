#!/bin/sh
# The init of the machine in power_cut.rs. After each `cut NAME` it waits while the test copies what its disks have made durable.
set -eu
PATH=/usr/sbin:/usr/bin
ROOT=/var/lib/gatehouse-storage
MOUNT=$ROOT/mounts/data

cut() {
    echo "CUT $1"
    read -r _
}

# capture PARENT: prints the first result.
capture() {
    /agent storage '{"capture": {"volumes": [{"location": {"volume": "data", "store": {"image": 0}}, "parent": '"$1"', "keep": [], "capacity": 0}],
        "owner": "test", "is_stopped": false, "goal": "exact"}}' >/tmp/stream
    sed -n 2p /tmp/stream
}

# text LETTER: one block of it.
text() { head -c 4096 /dev/zero | tr '\0' "$1"; }

for place in proc:proc sysfs:sys tmpfs:tmp; do
    mountpoint -q "/${place#*:}" || mount -t "${place%:*}" none "/${place#*:}"
done
modprobe loop
mkdir -p $ROOT
for disk in vdb:commit=600 vdc:rw; do
    echo "DISK ${disk%:*}"
    mount -o "${disk#*:}" "/dev/${disk%:*}" $ROOT
    mkdir $ROOT/images $ROOT/control
    for image in images/data.0.staged control.img; do
        fallocate -l 32M $ROOT/$image
        mkfs.ext4 -q -b4096 -Enodiscard,lazy_itable_init=1 $ROOT/$image
    done
    name=$(capture null | sed 's/.*"name":\("[^"]*"\).*/\1/')
    device=$(findmnt -no SOURCE $MOUNT)
    echo "OPTIONS ${disk%:*} $(findmnt -no OPTIONS $MOUNT)"
    # The same without flushes, but with an ordinary loop device.
    mount -o loop,nobarrier,noinit_itable $ROOT/control.img $ROOT/control
    losetup --direct-io=on "$(findmnt -no SOURCE $ROOT/control)"
    sync -f $ROOT

    text c | dd of=$ROOT/control/file bs=4k conv=fsync status=none
    cut control
    text a | dd of=$MOUNT/file bs=4k conv=fsync status=none
    cut create
    text b | dd of=$MOUNT/file bs=4k conv=notrunc,fdatasync status=none
    cut overwrite
    text c | dd of=$MOUNT/file bs=4k seek=1 conv=notrunc oflag=direct,dsync iflag=fullblock status=none
    cut append
    # The file system leaves its last blocks free.
    for block in 8189 8190 8191; do text d | dd of="$device" bs=4k seek=$block oflag=direct iflag=fullblock status=none; done
    cut write
    blkdiscard --force --offset $((8190 * 4096)) --length 4096 "$device" 2>/dev/null
    cut discard
    # The zeroing request that a volume's file system sends.
    fallocate --punch-hole --offset $((8189 * 4096)) --length 4096 "$device"
    cut unmap
    # The one that only a program on the device itself can send. On ext4, it needs the flush that the device still honours.
    blkdiscard --force --zeroout --offset $((8191 * 4096)) --length 4096 "$device" 2>/dev/null
    [ "${disk%:*}" = vdc ] || sync "$device"
    cut zero

    echo "INCREMENT $(capture "$name")"
    umount $MOUNT $ROOT/control $ROOT/trackers
    until umount $ROOT; do sleep 1; done
done
echo DONE
read -r _
