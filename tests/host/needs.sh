# shellcheck shell=sh disable=SC2154 # root, target, scratch and the functions are those of ./x
# What tests, the cluster demo and the playground need, by name, and how each need is met. Read by ./x.
set -eu

# The release that users upgrade from.
last_release() { awk '/^[0-9a-f]/ { commit = $1 } END { print commit }' "$root/tests/released/releases.txt"; }

# prepare NEEDS CARGO_ARGUMENT...: installs packages, then builds with these arguments while the rest is downloaded.
prepare() {
    needs=$(echo "$1" | tr ' ' '\n' | sort -u | paste -sd ' ')
    shift
    if [ ! -d "$target/debug" ]; then
        # shellcheck disable=SC2086 # a list of words
        set_up rust $NEEDS_BUILD
        # The first build takes the cores that apt leaves idle.
        in_background env MALLOC_CONF="$COMPILER_MALLOC" cargo build --locked "$@"
    fi
    # shellcheck disable=SC2046,SC2086 # lists of words
    set_up rust $NEEDS_BUILD $(packages_for $needs)
    case " $needs " in *' rustfmt '*) check_format ;; esac
    # shellcheck disable=SC2086
    in_background "$root/x" download $needs
    # Always the default selection of crates: cargo unifies features per selection, so `--package` would build most crates again.
    stage build quick_cargo build --locked "$@"
    # shellcheck disable=SC2086
    stage downloads download $needs
    case " $needs " in *' second-guard '*) stage 'second node guard' build_other_nodeguard ;; esac
    case " $needs " in *' last-release '*) stage 'last release' build_release "$(last_release)" ;; esac
    case " $needs " in *' debs '*) stage 'two versions of each package' build_packages_to_upgrade ;; esac
}

only_download() {
    # shellcheck disable=SC2046 # a list of words
    set_up $(packages_for "$@")
    stage downloads download "$@"
    finish
}

# packages_for NEED...: Debian packages, in the form that set_up takes.
packages_for() {
    for need; do
        case $need in
            nextest | seaweedfs | helm | kubernetes*) echo micromamba ;;
            gateway) echo 'micromamba curl:curl' ;;
            axe) echo npm:npm ;;
            glewlwyd) echo 'sqlite3:sqlite3 libcbor0.8:/usr/lib/*/libcbor.so.0.8 libconfig9:/usr/lib/*/libconfig.so.9' \
                'libhoel1.4:/usr/lib/*/libhoel.so.1.4 libiddawc1.1:/usr/lib/*/libiddawc.so.1.1 liboath0:/usr/lib/*/liboath.so.0' ;;
            keycloak) echo 'maven:mvn openjdk-17-jre-headless:java' ;;
            postgres) echo 'libpq5:/usr/lib/*/libpq.so.5 libxml2:/usr/lib/*/libxml2.so.2 libreadline8:/usr/lib/*/libreadline.so.8' ;;
            public-dns) echo 'knot:knotd unbound:unbound bind9-dnsutils:dig' ;;
            sshd) echo 'openssh-client:ssh libwrap0:/usr/lib/*/libwrap.so.0' ;;
            edge) echo "$NEEDS_EDGE faketime:faketime bind9-dnsutils:dig" ;;
            etcd) echo "$NEEDS_ETCD" ;;
            guard) echo "$NEEDS_GUARD" ;;
            hosts | libvirt | openstack) echo "$NEEDS_HOSTS" ;;
            qemu-*) echo "$NEEDS_QEMU" ;;
            bpf | second-guard) echo "$NEEDS_BPF" ;;
            benches) echo "$NEEDS_BENCHES $NEEDS_UNPACKING_PEERS $NEEDS_EDGE $NEEDS_GUARD chromium:chromium" ;;
            last-release) echo git:git ;;
            debs) echo "$NEEDS_PACKAGES" ;;
            schemathesis | checkov | lexicon) echo 'python3-venv:/usr/lib/python3*/ensurepip/__main__.py' ;;
            *:*) echo "$need" ;;
        esac
    done
}

# download NEED...: each is made once, under a lock, so a second call waits for the first.
download() {
    for need; do
        case $need in
            nextest) tool cargo-nextest "$NEXTEST" ;;
            hosts) as_root_x make-host-root ;;
            qemu-*) qemu_root "${need#qemu-}" ;;
            libvirt) (export GATEHOUSE_HOST_RELEASE=bookworm && host_root) && libvirt_root ;;
            openstack) as_root_x make-openstack-root ;;
            parts) build_parts ;;
            promtool) fetch_promtool ;;
            postgres) fetch_packages postgres-15 postgresql-15 postgresql-client-15 ;;
            sshd) fetch_packages openssh-server openssh-server ;;
            glewlwyd) fetch_packages glewlwyd-2 glewlwyd glewlwyd-common libjs-jquery libjs-bootstrap4 libjs-popper.js ;;
            seaweedfs)
                conda_forge "$cache/seaweedfs-4.18" 'bin/*' \
                    seaweedfs=4.18=hfc2019e_0:9267bfd6eaa3b3c0fd8278f28cca98b8f63c8593b1ab02b309aad26043445288 ;;
            axe) fetch_axe ;;
            keycloak) fetch_keycloak ;;
            benches) unpack_peers_once ;;
            gateway) fetch_gateway ;;
            helm) fetch_helm ;;
            kubernetes*) fetch_kubernetes "$need" ;;
            schemathesis | checkov | lexicon) python_tool "$need" ;;
        esac || return
    done
}

# Our own functions as root, and with what our environment says of mirrors, proxies and where to build.
as_root_x() {
    if [ "$(id -u)" = 0 ]; then "$root/x" "$@"; else sudo --preserve-env "$root/x" "$@"; fi
}

# copy_libraries TARGET_DIRECTORY: copies the builds of other projects' crates, which cargo reuses where they fit.
copy_libraries() {
    mkdir -p "$1/${2-debug}/build" || return
    for package in "$target/${2-debug}"/build/*; do
        case ${package##*/} in
            gatehouse* | nodeguard | provisioner* | router) ;;
            *) cp -a "$package" "$1/${2-debug}/build" || return ;;
        esac
    done
}

# A second build of the node guard, with other BPF instructions: what an upgrade is tested with. The first one's libraries
# serve it as well: with a test among what is built, cargo wants them with the same features.
build_other_nodeguard() {
    if [ ! -d "$target/other" ]; then
        copy_libraries "$target/other" || return
    fi
    ebpf/build.sh other "$target/other.bpf.o" &&
        NODEGUARD_BPF_OBJECT=$target/other.bpf.o cargo build --locked --bin nodeguard --test planes_agree \
            --target-dir "$target/other"
}

# build_release COMMIT [PROFILE]: builds a release from the history, once. As above, this checkout's compiled libraries serve where they
# still fit. The profile `release` is for a benchmark, and builds only the provisioner and its agent.
build_release() (
    release=$cache/release-$1${2:+-optimized} work=$target/release-$1 profile=${2-debug}
    [ ! -x "$release/provisioner" ] || return 0
    git cat-file -e "$1^{commit}" || { echo "x: commit $1 is missing: run git fetch --unshallow"; return 1; }
    mkdir -p "$cache" && exec 5>"$release.lock" && flock 5 || return
    [ ! -d "$release" ] || return 0
    rm -rf "$work" "$release.partial"
    mkdir -p "$work/source" "$release.partial" && copy_libraries "$work" "$profile" || return
    git archive "$1" | tar --extract --directory "$work/source" && cd "$work/source" || return
    case $profile in
        debug) selection='--test planes_agree' && set -- provisioner provisioner-agent router nodeguard gatehouse ;;
        *) selection=--release && set -- provisioner provisioner-agent ;;
    esac
    # This checkout's profile and library versions replace the release's, so that the libraries fit. Cargo still selects an older
    # major version where the release's manifests require one. The test gives the libraries the same features.
    cp "$root/Cargo.lock" . || return
    sed -i '/^\[profile\.dev\]/,$d' Cargo.toml && sed -n '/^\[profile\.dev\]/,$p' "$root/Cargo.toml" >>Cargo.toml || return
    # Without this feature, kube and hickory would be compiled again.
    cargo add --quiet --package provisioner either@1 --features use_std || return
    export CARGO_INCREMENTAL=0
    # shellcheck disable=SC2046,SC2086 # lists of words
    quick_cargo build $(printf ' --bin %s' "$@") $selection --target-dir "$work" || return
    for program; do
        strip -o "$release.partial/$program" "$work/$profile/$program" || return
    done
    mv "$release.partial" "$release" && rm -rf "$work"
)

# Two versions, so that there is something to upgrade from: of the node guard the other build.
build_packages_to_upgrade() {
    earlier=$target/other/programs
    mkdir -p "$earlier"
    ln -sf "$target/debug/router" "$target/debug/provisioner" "$target/debug/provisioner-agent" "$target/debug/gatehouse" \
        "$target/other/debug/nodeguard" "$earlier"
    # They are installed once, on this machine.
    export DPKG_DEB_COMPRESSOR_TYPE=none
    debian/build.sh "$earlier" 0.0.1 "$target/packages/before" &&
        debian/build.sh "$target/debug" 0.0.2 "$target/packages/now"
}

# Unpacked from Debian's prometheus package, whose installation would start a server.
fetch_promtool() (
    mkdir -p "$target" && exec 5>"$target/promtool.lock" && flock 5 || return
    [ ! -x "$target/promtool" ] || return 0
    cd "$scratch" && apt-get -q download prometheus || return
    dpkg-deb --fsys-tarfile prometheus_*.deb | tar --extract ./usr/bin/promtool && mv usr/bin/promtool "$target"
)

# check_sha256 FILE SHA256
check_sha256() { echo "$2  $1" | sha256sum --check --status || die "$1 does not have the pinned SHA-256: check your proxy or mirror"; }

# The accessibility checker, from its makers' npm package.
fetch_axe() (
    unpacked=$cache/axe-core-4.14.1
    [ ! -f "$unpacked/axe.min.js" ] || return 0
    cd "$scratch" && npm pack --silent axe-core@4.14.1 || return
    check_sha256 axe-core-4.14.1.tgz e6b0ce02b84d892e2e33e403485e7f3d6c29e2be6df65daf44d89ba564139745
    mkdir -p "$unpacked" && tar -xzf axe-core-4.14.1.tgz package/axe.min.js && mv package/axe.min.js "$unpacked"
)

# Keycloak's distribution, from Maven Central.
fetch_keycloak() (
    version=26.7.3
    unpacked=$cache/keycloak-$version
    archive=keycloak-quarkus-dist-$version.tar.gz
    mkdir -p "$cache" && exec 5>"$unpacked.lock" && flock 5 || return
    [ ! -d "$unpacked" ] || return 0
    cd "$scratch" && mvn --batch-mode --quiet dependency:copy "-Dartifact=org.keycloak:keycloak-quarkus-dist:$version:tar.gz" -DoutputDirectory=. || return
    check_sha256 "$archive" 77657f30b7e90d70f727712ce1c967f430fd6a5e9f458d32d8c6df0635345f47
    mkdir -p "$unpacked.partial" && tar -xzf "$archive" -C "$unpacked.partial" --strip-components 1 && mv "$unpacked.partial" "$unpacked"
)

# fetch_packages DIRECTORY PACKAGE...: likewise.
fetch_packages() (
    unpacked=$cache/$1
    shift
    mkdir -p "$cache" && exec 5>"$unpacked.lock" && flock 5 || return
    [ ! -d "$unpacked" ] || return 0
    cd "$scratch" && apt-get -q download "$@" || return
    for package; do dpkg-deb -x "$package"_*.deb "$unpacked.partial" || return; done
    mv "$unpacked.partial" "$unpacked"
)

# python_tool NAME: with every version and hash pinned. A copy of the list marks it as finished. Some leave files in TMPDIR.
python_tool() (
    TMPDIR=$scratch
    export TMPDIR
    tool_home=$target/tools/$1 pinned=$root/tests/$1/requirements.txt
    mkdir -p "$target/tools" && exec 5>"$tool_home.lock" && flock 5 || return
    if cmp -s "$pinned" "$tool_home/requirements.txt" && [ -x "$tool_home/bin/python" ]; then return; fi
    rm -rf "$tool_home"
    # Debian's own python3, whose venv was installed, whichever comes first in PATH.
    /usr/bin/python3 -m venv "$tool_home" &&
        "$tool_home/bin/pip" --disable-pip-version-check --quiet install --require-hashes --requirement "$pinned" &&
        "$tool_home/bin/$1" --version && cp "$pinned" "$tool_home/requirements.txt"
)
