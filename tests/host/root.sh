# shellcheck shell=sh disable=SC2154 # root, target and scratch are those of ./x
# `./x host-root`: the stock Debian that real hosts run (tests/src/hosts/real_host.rs); read by ./x, whose functions it uses.
# The finished root holds a copy of this file as /gatehouse-host-root. That is what marks it, and what says of which
# recipe it is: whatever is changed here, even a comment, makes a new one.
set -eu

# The packages of Debian's generic cloud image: the classes SYSTEM_BOOT, CLOUD, GENERIC and EXTRAS of debian-cloud-images, without
# recommended packages, as there. The kernel, the boot loader and the programs for people, such as editors, are left out.
# Add nothing for Gatehouse here: it has to install what it needs.
STOCK_PACKAGES='init udev kmod sudo e2fsprogs libpam-systemd systemd-resolved libnss-myhostname netplan.io polkitd
    unattended-upgrades apparmor zstd apt-utils iptables iputils-ping netbase systemd-timesyncd openssh-server cloud-init
    cloud-guest-utils bind9-host socat psmisc tcpdump ca-certificates curl ethtool uuid-runtime xz-utils'
STOCK_PACKAGES_OF_TRIXIE='libnss-resolve linux-sysctl-defaults'

# Test hosts cannot reach Debian's mirror, so each has a local one with these packages and their dependencies.
MIRRORED_PACKAGES='btrfs-progs nftables conntrack bpftool iproute2 iptables e2fsprogs ca-certificates libdevmapper1.02.1 adduser'
# The programs with which tests inspect a host. They are in /opt/test-tools/bin, which only the harness has in its PATH.
TEST_TOOLS='nft conntrack bpftool'

# Units that are of no use in a host, or would reach the machine's own kernel; console-getty alone makes it `degraded`.
HOST_MASKED='console-getty.service getty@tty1.service getty-static.service apt-daily.timer apt-daily-upgrade.timer
    dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer systemd-pstore.service
    sys-kernel-debug.mount sys-kernel-tracing.mount sys-kernel-config.mount sys-fs-fuse-connections.mount
    dev-hugepages.mount proc-sys-fs-binfmt_misc.automount proc-sys-fs-binfmt_misc.mount systemd-modules-load.service
    systemd-remount-fs.service nftables.service systemd-timesyncd.service unattended-upgrades.service'

# Makes it unless it is there already. Tests hold the lock as readers for as long as a host of theirs runs.
host_root() {
    hosts=$target/hosts recipe=$root/tests/host/root.sh release=${GATEHOUSE_HOST_RELEASE:-trixie}
    case $release in trixie | bookworm) ;; *) die "GATEHOUSE_HOST_RELEASE is '$release': use trixie or bookworm" ;; esac
    # Before the lock, which would wait for every running host, those of an open playground too.
    if cmp -s "$recipe" "$hosts/$release/gatehouse-host-root"; then return; fi
    mkdir -p "$hosts"
    exec 9>"$hosts/$release.lock"
    flock 9
    if ! cmp -s "$recipe" "$hosts/$release/gatehouse-host-root"; then
        rm -rf --one-file-system "${hosts:?}/$release" "$hosts/$release.partial"
        make_host_root "$hosts/$release.partial" "$release" || { exec 9>&-; return 1; }
        mv "$hosts/$release.partial" "$hosts/$release"
        say "made $hosts/$release"
    fi
    exec 9>&-
}

# make_host_root DIRECTORY RELEASE [PACKAGES]
# Each step is checked by itself: `set -e` does not count where the caller looks at the result.
make_host_root() {
    new=$1 packages="$STOCK_PACKAGES ${3-}"
    [ "$2" != trixie ] || packages="$packages $STOCK_PACKAGES_OF_TRIXIE"
    { bootstrap "$new" "$2" && make_mirror "$new" "$packages"; } >"$hosts/$2.log" 2>&1 || {
        tail -n 20 "$hosts/$2.log"
        return 1
    }
    if [ "$2" = bookworm ]; then
        # Upstream's runc is static. conda-forge's build needs a newer libseccomp than Debian 12 has.
        conda_forge "$hosts/libseccomp-2.6.0" 'lib/libseccomp.so.2*' \
            libseccomp=2.6.0=hb03c661_0:5702c323cc6e1b9327f4f2aad32269301a4189944cdc847ee3ac9d6f96694d24 || return
        cp -P "$hosts"/libseccomp-2.6.0/* "$new/usr/lib/x86_64-linux-gnu" && ldconfig -r "$new" || return
    fi
    # The harness gives a host its address and its keys, and has no metadata service.
    : >"$new/etc/cloud/cloud-init.disabled" && : >"$new/etc/fstab" || return
    for unit in $HOST_MASKED; do
        ln -sf /dev/null "$new/etc/systemd/system/$unit" || return
    done
    ln -sf /lib/systemd/system/multi-user.target "$new/etc/systemd/system/default.target" || return
    # A journal on disk survives a reboot. What is written last before a loss of power is to be found in it, too.
    mkdir -p "$new/var/log/journal" "$new/etc/systemd/journald.conf.d" || return
    printf '[Journal]\nStorage=persistent\nReadKMsg=no\nSyncIntervalSec=1s\nRateLimitIntervalSec=0\n' \
        >"$new/etc/systemd/journald.conf.d/gatehouse.conf" || return
    cp "$recipe" "$new/gatehouse-host-root" || return
    # The marker is the last thing to reach the disk; so is the name that it is found under.
    sync -f "$new"
}

# bootstrap DIRECTORY RELEASE
bootstrap() {
    # debootstrap does not know apt's settings.
    eval "$(apt-config shell http_proxy Acquire::http::Proxy https_proxy Acquire::https::Proxy | sed '/DIRECT/d; s/^/export /')"
    mirror=$(debian_mirror) && debootstrap --variant=minbase "$2" "$1" "$mirror"
}

# make_mirror DIRECTORY PACKAGES: installs those, and makes /srv/mirror the only source of further packages.
make_mirror() {
    install_into "$1" "$2" "
        mkdir -p /srv/mirror/partial /opt/test-tools/bin && cd /srv/mirror
        apt-get -q -y --no-install-recommends --download-only --reinstall -o Dir::Cache::archives=/srv/mirror install $MIRRORED_PACKAGES
        rm -r partial lock && apt-ftparchive packages . >Packages
        apt-ftparchive release . >/tmp/Release && mv /tmp/Release .
        for package in *.deb; do dpkg-deb -x \$package /opt/test-tools; done
        for tool in $TEST_TOOLS; do
            printf '#!/bin/sh\nLD_LIBRARY_PATH=/opt/test-tools/usr/lib/%s-linux-gnu exec /opt/test-tools/usr/sbin/%s \"\$@\"\n' \
                \$(uname -m) \$tool >/opt/test-tools/bin/\$tool
        done
        chmod 755 /opt/test-tools/bin/*
        echo 'deb [trusted=yes] file:/srv/mirror ./' >/etc/apt/sources.list.d/mirror.list"
}

# in_root DIRECTORY: runs the script on standard input there. No mount or process outlives it.
in_root() {
    unshare --mount --pid --uts --fork --kill-child --mount-proc="$1/proc" chroot "$1" env -u TMPDIR LC_ALL=C sh -ec "$(cat)" </dev/null
}

# install_into DIRECTORY PACKAGES [SCRIPT]: starts no service. The script runs afterwards, and can still download from Debian's mirror.
install_into() {
    mirror=$(debian_mirror) || return
    rm -f "$1/etc/resolv.conf" && cp /etc/resolv.conf "$1/etc/resolv.conf" || return
    apt-config dump Acquire::Check-Date Acquire::Check-Valid-Until >"$1/etc/apt/apt.conf" || return
    in_root "$1" <<END
        printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d
        packages='$2' resolvers=\$(cat /etc/resolv.conf)
        echo "deb $mirror \$(. /etc/os-release && echo \$VERSION_CODENAME) main" >/etc/apt/sources.list
        apt-get -q update
        DEBIAN_FRONTEND=noninteractive apt-get -q -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io install \$packages
        # systemd-resolved has replaced the file with a link to its own.
        rm /etc/resolv.conf && echo "\$resolvers" >/etc/resolv.conf
        ${3-}
        apt-get clean
        # What makes a host that host is its own: keys, machine-id, name. An empty machine-id is filled in at its first boot.
        rm -rf /usr/sbin/policy-rc.d /var/lib/apt/lists/* /etc/apt/sources.list /etc/ssh/ssh_host_* /var/lib/dbus/machine-id /etc/hostname /run/*
        : >/etc/machine-id
        ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
END
}
