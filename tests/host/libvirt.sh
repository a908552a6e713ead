# shellcheck shell=sh disable=SC2154 # root, target and the functions are those of ./x
# The hypervisor of the drill `libvirt`: a copy of the real hosts' Debian 12, with libvirt, QEMU and a Debian 13 image. Read by ./x.
set -eu

HYPERVISOR_PACKAGES='libvirt-daemon-system libvirt-clients qemu-system-x86 qemu-utils xorriso jq fdisk grub-pc-bin e2fsprogs'
# The core of Debian's cloud image, and the packages that Gatehouse would install: the guest cannot reach a mirror.
GUEST_PACKAGES='linux-image-cloud-amd64 systemd-sysv systemd-resolved libpam-systemd dbus udev apparmor cloud-init cloud-guest-utils
    netplan.io openssh-server sudo e2fsprogs btrfs-progs linux-sysctl-defaults zstd needrestart ca-certificates iproute2 iptables nftables'

# Makes it unless it is there already. A copy of both recipes marks it.
libvirt_root() (
    hosts=$target/hosts
    new=$hosts/libvirt.partial
    exec 9>"$hosts/libvirt.lock" && flock 9 || return
    set -- "$root/tests/host/root.sh" "$root/tests/host/libvirt.sh"
    if cat "$@" | cmp -s - "$hosts/libvirt/recipe"; then return; fi
    say 'builds a hypervisor and a Debian 13 image: 900 MB, once, a few minutes'
    rm -rf --one-file-system "$hosts/libvirt" "$new"
    {
        cp -a "$hosts/bookworm" "$new" && install_into "$new" "$HYPERVISOR_PACKAGES" &&
            bootstrap "$new/guest" trixie &&
            install_into "$new/guest" "$GUEST_PACKAGES" && make_guest_image "$new"
    } >"$hosts/libvirt.log" 2>&1 || { tail -n 20 "$hosts/libvirt.log"; return 1; }
    cat "$@" >"$new/recipe" && sync -f "$new" && mv "$new" "$hosts/libvirt"
)

# Turns /guest into a bootable disk. GRUB is written with dd, because grub-install needs a block device.
make_guest_image() {
    in_root "$1" <<'END'
        # The other data sources would probe the network for a metadata service.
        printf 'datasource_list: [NoCloud]\napt: {preserve_sources_list: true}\nlocale: false\n' >guest/etc/cloud/cloud.cfg.d/99_drill.cfg
        echo '/dev/vda1 / ext4 defaults 0 1' >guest/etc/fstab
        echo '127.0.0.1 localhost' >guest/etc/hosts
        # Neither CPU mitigations nor SSH over vsock are of use in emulation.
        # These options avoid what is slow in emulation, above all the HPET, which Go programs would read constantly.
        printf 'set root=hd0,msdos1\nlinux /vmlinuz root=/dev/vda1 ro console=ttyS0 quiet mitigations=off tsc=reliable clocksource=tsc no5lvl clearcpuid=erms init_on_alloc=0 systemd.ssh_auto=no\ninitrd /initrd.img\nboot\n' >grub.cfg
        grub-mkimage --format i386-pc --prefix /boot --config grub.cfg --output core.img biosdisk part_msdos ext2 linux boot
        truncate --size 2049M disk
        echo 'start=2048, bootable' | sfdisk disk
        mkfs.ext4 -q -F -d guest -E offset=1048576 disk 2G
        dd if=/usr/lib/grub/i386-pc/boot.img of=disk bs=440 count=1 conv=notrunc
        dd if=core.img of=disk seek=1 conv=notrunc
        qemu-img convert -f raw -O qcow2 disk /var/lib/libvirt/images/debian-13.qcow2
        # Otherwise libvirt does it, and the host's overlay copies the file.
        chown libvirt-qemu:libvirt-qemu /var/lib/libvirt/images/debian-13.qcow2
        rm -r guest grub.cfg core.img disk
END
}
