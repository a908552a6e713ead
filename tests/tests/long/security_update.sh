# shellcheck shell=sh
# Runs on a host. It installs version 1 of the packages `patched` and `unrelated`, and offers version 2 of the first as a security
# update and of the second in a third party's mirror. With the argument `reboot`, the update needs a reboot.
set -eu
. /etc/os-release

# build NAME VERSION DIRECTORY [POSTINST]
build() {
    package=$(mktemp -d) && mkdir -p "$package/DEBIAN" "$3" && chmod 755 "$package" "$package/DEBIAN"
    printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: Test <test@example.org>\nDescription: A test\n' "$1" "$2" >"$package/DEBIAN/control"
    printf '#!/bin/sh\n%s\n' "${4-}" >"$package/DEBIAN/postinst" && chmod 755 "$package/DEBIAN/postinst"
    dpkg-deb --build "$package" "$3/$1.deb" >/dev/null
}

# publish DIRECTORY ORIGIN LABEL CODENAME
publish() {
    cd "$1" && apt-ftparchive packages . >Packages
    { printf 'Origin: %s\nLabel: %s\nCodename: %s\n' "$2" "$3" "$4" && apt-ftparchive release .; } >../Release && mv ../Release .
    echo "deb [trusted=yes] file:$1 ./" >>/etc/apt/sources.list.d/updates.list
}

build patched 1 /srv/old && build unrelated 1 /srv/old && dpkg --install /srv/old/*.deb >/dev/null
build patched 2 /srv/security "${1:+touch /run/reboot-required}"
build unrelated 2 /srv/other
publish /srv/security Debian Debian-Security "$VERSION_CODENAME-security"
publish /srv/other Other Other stable
