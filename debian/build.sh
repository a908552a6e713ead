#!/bin/sh
# Makes Debian packages of programs that are built: debian/build.sh PROGRAMS VERSION TARGET
# PROGRAMS is a folder with gatehouse, router, nodeguard, provisioner and provisioner-agent. The packages are in TARGET afterwards, alone.
# DEBFULLNAME and DEBEMAIL say whose packages they are.
set -eu

root=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
programs=$1 version=$2 target=$3
rm -rf "$target"
source=$target/source
mkdir -p "$source/bin" "$source/man" "$source/completions" "$source/units"
cp -r "$root/debian" "$source/debian"
cp -r "$root/config/examples" "$source/examples"
cp -r "$root/docs/monitoring" "$source/examples"
# The manual keeps the repository's layout, so that its relative links and the paths in messages resolve.
mkdir -p "$source/manual/config"
cp -r "$root/docs" "$root/README.md" "$root/ARCHITECTURE.md" "$root/CONTRIBUTING.md" "$root/SECURITY.md" "$source/manual"
cp -r "$root/config/examples" "$root/config/schemas" "$source/manual/config"

for program in gatehouse router nodeguard provisioner; do
    cp "$programs/$program" "$source/bin"
    "$programs/$program" man-pages "$source/man"
    "$programs/$program" completions bash >"$source/completions/$program"
    "$programs/$program" completions zsh >"$source/completions/_$program"
    "$programs/$program" completions fish >"$source/completions/$program.fish"
done
cp "$programs/provisioner-agent" "$source/bin"
# Packages leave /usr/local to administrators.
for unit in "$root"/router/systemd/*.service "$root"/router/systemd/*.timer "$root"/nodeguard/systemd/*.service "$root"/provisioner/systemd/*.service; do
    sed 's,/usr/local/bin/,/usr/bin/,' "$unit" >"$source/units/${unit##*/}"
done
cp "$root/router/systemd/gatehouse-router.modules.conf" "$source/units/gatehouse-router.conf"
cp "$root/router/systemd/gatehouse.sysusers.conf" "$source/debian/gatehouse-router.sysusers"
cp "$root/provisioner/systemd/gatehouse-broker.sysusers.conf" "$source/debian/gatehouse-provisioner.sysusers"
cp "$root/LICENSE" "$source/debian/copyright"
{ cat "$root/LICENSE" && printf '\nThe BPF programs in nodeguard are built from the directory ebpf, which has this licence:\n\n' &&
    cat "$root/ebpf/LICENSE"; } >"$source/debian/gatehouse-nodeguard.copyright"

maintainer="${DEBFULLNAME:-Gatehouse} <${DEBEMAIL:-root@localhost}>"
sed -i "s/^Maintainer: .*/Maintainer: $maintainer/" "$source/debian/control"
printf 'gatehouse (%s) stable; urgency=medium\n\n  * Built from source.\n\n -- %s  %s\n' \
    "$version" "$maintainer" "$(date -R)" >"$source/debian/changelog"

cd "$source"
# Nothing is compiled here, so that build-essential, which dpkg would insist on, is not needed.
dpkg-buildpackage --no-check-builddeps --build=binary --no-sign >"$target/log" 2>&1 || { tail -n 40 "$target/log"; exit 1; }
cd "$target"
rm -rf source gatehouse_*
