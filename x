#!/bin/sh
# The one door of Gatehouse: `./x help` says what each command does.
# POSIX sh. Each command does its own set-up, so any of them can be the first thing run on a fresh Debian 12.
# shellcheck disable=SC2317 # functions are called by way of stage and trap
set -eu

root=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
PATH=${PATH:-/usr/bin:/bin}:/usr/local/sbin:/usr/sbin:/sbin
HOME=${HOME:-/root}
DENY_VERSION=0.20.2
FUZZ_VERSION=0.13.2
export PATH HOME

# What a command needs, as PACKAGE:PROOF. A program of that name, or a file that matches, proves that it is there.
NEEDS_BUILD='gcc:cc libc6-dev:/usr/include/stdlib.h libjemalloc2:/usr/lib/*/libjemalloc.so.2'
NEEDS_REGISTRY='etcd-server:etcd etcd-client:etcdctl keepalived:keepalived faketime:faketime
    python3-venv:/usr/lib/python3*/ensurepip/__main__.py'
NEEDS_EDGE='iproute2:ip nginx:nginx curl:curl openssl:openssl nghttp2-client:h2load'
NEEDS_HOSTS='debootstrap:debootstrap util-linux:nsenter openssh-client:ssh nftables:nft'
NEEDS_QEMU='qemu-system-x86:qemu-system-x86_64 e2fsprogs:mkfs.ext4'
NEEDS_GUARD='iproute2:ip iptables:iptables nftables:nft bpftool:bpftool curl:curl openssl:openssl'
# What Debian's source package of Kubernetes is built with, and what later releases are fetched and unpacked with.
NEEDS_KUBERNETES='golang-1.19-go:/usr/lib/go-1.19/bin/go make:make rsync:rsync curl:curl libarchive-tools:bsdtar'
# Debian's Rust beside whichever builds the rest: it alone has core for BPF compiled.
NEEDS_BPF='rustc-web:/usr/bin/rustc libstd-rust-web-dev-bpf:/usr/lib/rustlib/bpfel-unknown-none/lib
    llvm-22:/usr/lib/llvm-22/bin/opt'
# The benches are looked at as well, and some of our rivals are written in C++.
NEEDS_LINT='cmake:cmake make:make g++:c++ rustfmt-web:rustfmt rust-web-clippy:cargo-clippy'
NEEDS_PACKAGES='debhelper:dh dpkg-dev:dpkg-buildpackage'
NEEDS_PEERS='haproxy:haproxy g++:c++ cmake:cmake make:make'
NEEDS_FIREWALLS='iproute2:ip nftables:nft iptables:iptables-legacy ipset:ipset ethtool:ethtool util-linux:taskset'

help() {
    cat <<'TEXT'
./x COMMAND: each does its own set-up. It installs the Debian packages that are missing (as root, or with sudo)
and says which, takes rustup's Rust where it is new enough, and otherwise installs Debian's cargo-web and rustc-web.

  demo            Builds and runs the edge with two tenants: network namespaces, a throw-away CA, real NGINX
                  workers, the router, and curl against them. Registrars announce the workers; one is withdrawn because
                  its NGINX stops, one lapses with its registrar, and comes back; a tenant is refused another's name.
                  Then a cluster with node guards, and a stranger who knocks at every isolated port. Ends with a table;
                  leaves nothing behind, also after Ctrl-C. As root in namespaces; otherwise router and registrars alone,
                  on loopback addresses. Under 5 minutes the first time on two cores, nearly all of it compiling; then
                  some 15 seconds. Where there is no Rust yet, it unpacks the official build from conda-forge into
                  ~/.cache/gatehouse (800 MB); if that cannot be had it takes Debian's, and up to 7 minutes.

  demo cluster    From three bare Debian hosts to a cluster: the provisioner at work, kubectl and curl through the router,
                  a stranger who reaches no isolated port, and the hosts as they were before. Ends with a table; leaves
                  nothing behind, also after Ctrl-C. Root. The first time it builds Kubernetes from its sources, some 13
                  minutes, beside what `./x host-root` and `./x kubernetes` make.

  test            Everything: rebuild of the BPF object, build, unit, property and corpus tests, then end to end with real
                  NGINX, etcd, keepalived, curl, h2load and openssl, real nftables and BPF, and hosts of their own with
                  systemd. The end-to-end tests run in mount, network and process namespaces of their own, as root; what
                  one of them leaves there (a namespace, link, mount, nft rule, process, a file in /tmp) is a failure.
                  Then rustfmt and clippy, with warnings refused.
                  On two cores it takes 50 to 85 minutes the first time, when it also builds Kubernetes, and 35 to 60 later.
                  `./x test fast` is the part without root and namespaces. `.ci/run` is `./x test`.

  test drills     Every change of a cluster's life in full, on up to six real hosts: masters and workers come and go, versions,
                  authorities, sizes and addresses change, while people use the cluster, and provisioners, leaders of etcd,
                  hosts, links and disks fail. One worker boots Debian's own kernel in QEMU. Writes
                  docs/results/provisioner.md. Root, x86; some two hours once everything is built, on a machine that has
                  nothing else to do.

  package         Makes Debian packages of the router, the node guard and the provisioner, in target/packages/release: with
                  units, users, man pages and completions. DEBFULLNAME and DEBEMAIL say whose they are.

  bpf [write]     Rebuilds the node guard's BPF object from ebpf/ and compares it with the committed one; `write` replaces
                  that one, after a change in ebpf/.

  test fresh      Is a newcomer served? Makes a Debian 12 root that holds git and ca-certificates only, and runs
                  `./x demo` and `./x test` in a copy of it each, as the first command there, on a clone of what is
                  COMMITTED. Root; an hour or more, several GB in /var/tmp while it runs, nothing afterwards.
                      ./x test fresh './x test fast'    just this command, in one bare root
                      GATEHOUSE_MIRROR=http://... ./x test fresh    another Debian mirror

  host-root       Makes target/hosts/root, the Debian 12 that the tests' real hosts run: systemd, sshd and so on, from the
                  Debian mirror (or GATEHOUSE_MIRROR), 1 to 2 minutes and 300 MB. `./x test` does this by itself, once.

  kubernetes      Builds the five programs of Kubernetes that the tests' clusters run from Debian's source package, into
                  ~/.cache/gatehouse (XDG_CACHE_HOME), and unpacks what stands beside them: etcd, container runtimes, kubectl.
                  Once for all checkouts, some 15 minutes and 500 MB; `./x test` does this by itself. GATEHOUSE_KUBE_DIR
                  names a folder with other ones, of any version.

  lint            rustfmt, clippy with warnings refused, no module that uses a higher one, the benches' own unit tests, cargo-deny (licences, bans, sources),
                  shellcheck of this file.
                  The first run compiles cargo-deny into target/tools. The advisory check is not part of it, because
                  its database lives on GitHub: run `target/tools/bin/cargo-deny check advisories` where you can.

  bench router    The router beside NGINX, HAProxy and pingora-proxy on this machine; options go to the bench program:
                      ./x bench router --help

  bench nodeguard The node guard beside iptables with ipset and an nftables firewall: CPU time per packet that is dropped
                  or passes, time of a policy change, the idle daemon. Root; in network namespaces; about 15 minutes, on a
                  machine that has nothing else to do. Writes docs/results/nodeguard-cost.md.
                      ./x bench nodeguard --help

  bench registry  The route registry: how long a change takes into the snapshot beside a bare watch of a real etcd (three
                  members on loopback), storms, memory per route, lookups and requests among 10 to 1,000,000 routes. About
                  10 minutes, on a machine that has nothing else to do. Writes docs/results/registry.md.
                      ./x bench registry --help

  results nodeguard
                  Runs the tests that count (isolation matrix, mutation check, floods, boots) and writes what they counted
                  to docs/results/nodeguard.md. About 4 minutes once everything is built.

  results registry-drills
                  The same for the drills on a whole edge with etcd (etcd, routers, registrars and hosts that die, a crowd
                  of registrars, a stolen credential, session tickets): docs/results/registry-drills.md. About 8
                  minutes once everything is built.

  fuzz [TARGET [SECONDS]]
                  For developers: runs one of the fuzz targets (none: lists them), 60 seconds by default.
                  With the nightly toolchain and its address sanitizer if rustup has it, else stable without.

Environment: CI=true prints plainly. CARGO_TARGET_DIR is honoured.
TEXT
}

say() { printf '== %s\n' "$*"; }
die() { printf 'x: %s\n' "$*" >&2; exit "${code:-1}"; }
wrong() { code=2 die "$* (./x help explains the commands)"; }
at_least() { [ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n 1)" = "$2" ]; }

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; elif command -v sudo >/dev/null; then sudo "$@"; else
        die "this needs root, and there is no sudo. Run it as root: $*"
    fi
}

# ---- stages: what each took, and a table at the end ----

begin() {
    scratch=$(mktemp -d)
    : >"$scratch/log"
    : >"$scratch/table"
    failed=0
}

# stage NAME COMMAND...: runs it and goes on; the result is in the table and in $failed.
stage() {
    name=$1 began=$(date +%s) result=ok
    shift
    say "$name: $*"
    { "$@" 2>&1 || echo $? >"$scratch/code"; } | tee -a "$scratch/log"
    if [ -e "$scratch/code" ]; then
        result="FAILED ($(cat "$scratch/code"))" failed=1
        rm "$scratch/code"
    fi
    record "$name" "$began" "$result"
}

record() {
    took=$(($(date +%s) - $2))
    printf '  %-34s %5d s  %s\n' "$1" "$took" "$3" >>"$scratch/table"
    say "$1: $3, $took s"
}

finish() {
    # Verdicts and causes once more, so that the end of a log is enough to judge a run by.
    grep -hE '^test result: (FAILED|ok. [1-9])|^x: something is left |^  (came|went): ' "$scratch/log" || :
    printf '\n  %-34s %7s  result\n' stage took
    cat "$scratch/table"
    [ "$failed" = 0 ] || { panics <"$scratch/log"; die "failed; the first cause is further up, under the stage's name"; }
}

# Where each failed test ended, and its message. Of a long one the first and the last lines: a program says its error last.
panics() {
    awk '/^(note: run with|[Ss]tack backtrace:|failures:|----? |thread .* panicked at )/ {
            for (i = 1; i <= count; i++) if (i <= 3 || i > count - 6) print substr(lines[i], 1, 500)
            count = 0
        }
        /^---- .* stdout ----$/ { failure = 1 }
        /^test result: / { failure = 0 }
        NF && (count || failure && /^thread .* panicked at /) { lines[++count] = $0 }'
}

# beforehand NICE COMMAND...: begins what a later stage would make. That one waits for its lock, and makes it if this failed.
beforehand() {
    # The kernel may weigh sessions before it weighs processes, so this is one of its own, and its whole group ends with it.
    # shellcheck disable=SC2016 # for that shell
    setsid sh -c 'echo "$0" >/proc/self/autogroup; exec nice -n "$0" timeout 1h "$@"' "$@" </dev/null >/dev/null 2>&1 &
    children="${children-} $!"
}

clean_up() {
    for begun in ${children-}; do
        # What has ended may have left its number to somebody else.
        if grep -q "^PPid:.$$\$" "/proc/$begun/status"; then kill "$begun" && wait "$begun"; fi 2>/dev/null || :
    done
    [ -z "${child-}" ] || { kill -KILL "$child" && wait "$child"; } 2>/dev/null || :
    [ -z "${policy-}" ] || as_root rm -f "$policy"
    [ -z "${scratch-}" ] || rm -rf "$scratch"
    [ -z "${fresh-}" ] || rm -rf --one-file-system "$fresh"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

# ---- set-up ----

# set_up PACKAGE:PROOF...: afterwards they are there, and if `rust` is among them, a Rust that is new enough is first in PATH.
# Where there is none, `cargo-web:rust` installs Debian's, and `conda-forge:rust` does so only if it cannot fetch a quicker one.
set_up() {
    set_up_began=$(date +%s)
    missing=
    for need; do
        proof=${need#*:}
        # shellcheck disable=SC2086 # a file's name may be a pattern
        case $need in
            cargo-web:rust) find_rust || missing="$missing cargo-web rustc-web" ;;
            conda-forge:rust) find_rust || command -v bsdtar >/dev/null || missing="$missing libarchive-tools" ;;
            *:/*) ls -d $proof >/dev/null 2>&1 || missing="$missing ${need%%:*}" ;;
            *) command -v "$proof" >/dev/null || missing="$missing ${need%%:*}" ;;
        esac
    done
    # shellcheck disable=SC2086 # package names, one word each
    [ -z "$missing" ] || install_packages $missing
    case " $* " in *' conda-forge:rust '*) find_rust || official_rust || install_packages cargo-web rustc-web ;; esac
    case " $* " in *:rust\ *)
        find_rust || die "no Rust $(wanted_rust) or newer here, and Debian's is not either: https://rustup.rs"
        say "$(rustc --version) from $(command -v rustc)" ;;
    esac
    record set-up "$set_up_began" ok
}

wanted_rust() { sed -n 's/^rust-version = "\(.*\)"/\1/p' "$root/Cargo.toml"; }

find_rust() {
    for place in "$(dirname "$(command -v cargo || echo /usr/bin/cargo)")" "${CARGO_HOME:-$HOME/.cargo}/bin" /usr/bin; do
        if ! [ -x "$place/cargo" ] || ! [ -x "$place/rustc" ]; then continue; fi
        found=$("$place/rustc" --version 2>/dev/null | cut -d ' ' -f 2)
        if [ -n "$found" ] && at_least "$found" "$(wanted_rust)"; then
            PATH=$place:$PATH
            return 0
        fi
    done
    return 1
}

install_packages() {
    command -v apt-get >/dev/null || die "missing: $*. This is no Debian: install what corresponds to them"
    say "installs the Debian packages that are missing: $*"
    [ "$(id -u)" = 0 ] || command -v sudo >/dev/null || die "that needs root. Run as root: apt-get install $*"
    as_root apt-get -q update
    case " $* " in *-web* | *' llvm-22 '*) offer_rust ;; esac
    # A package's server is not to be started by its installation: ports 80 and 443 of this machine are not ours.
    if ! [ -e /usr/sbin/policy-rc.d ]; then
        policy=/usr/sbin/policy-rc.d
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null
        as_root chmod 755 "$policy"
    fi
    # --no-remove: nothing that somebody chose to have is taken away for us, such as another cargo.
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -q -o DPkg::Lock::Timeout=300 install \
        --yes --no-install-recommends --no-remove "$@" ||
        die "apt-get could not install: $*"
    [ -z "${policy-}" ] || as_root rm -f "$policy"
    policy=
    # Nor is it to start at the next boot, should there ever be one.
    for server in nginx:nginx haproxy:haproxy etcd-server:etcd keepalived:keepalived \
        docker-registry:docker-registry; do
        case " $* " in *" ${server%:*} "*) disable "${server#*:}" ;; esac
    done
}

disable() {
    if command -v systemctl >/dev/null; then
        as_root systemctl disable --quiet "$1"
    else
        as_root update-rc.d "$1" disable
        # It serves packages' scripts only, and asks whose it is.
        as_root env DPKG_MAINTSCRIPT_PACKAGE="$1" deb-systemd-helper disable "$1.service"
    fi
}

# Rustup's compiler has jemalloc inside; without it, and without huge pages, Debian's takes a fifth longer.
quick_cargo() { LD_PRELOAD=libjemalloc.so.2 MALLOC_CONF=thp:always,metadata_thp:always cargo "$@"; }

# A root made by debootstrap knows the main archive only; the Rust that we need is in the security archive.
offer_rust() {
    offered=$(apt-cache policy cargo-web | sed -n 's/^ *Candidate: \([0-9]\)/\1/p')
    if [ -n "$offered" ] && at_least "$offered" "$(wanted_rust)"; then return; fi
    list=/etc/apt/sources.list.d/gatehouse-security.list
    # shellcheck disable=SC1091
    release=$(. /etc/os-release && echo "${VERSION_CODENAME-bookworm}")
    say "adds Debian's security archive, where Rust $(wanted_rust) or newer is: $list"
    echo "deb http://deb.debian.org/debian-security $release-security main" | as_root tee "$list"
    as_root apt-get -q update
}

# ---- commands ----

demo() {
    [ "${1-}" != cluster ] || { demo_cluster; return; }
    begin
    # shellcheck disable=SC2086 # lists of words
    set_up conda-forge:rust $NEEDS_BUILD $NEEDS_EDGE
    # A newcomer waits for little else than the compiler. Who develops has most of it built already.
    built=$target/debug profile=dev packages=
    # Without the provisioner, whose crates have others built with features that nothing here needs.
    [ -d "$built" ] || { built=$target/demo profile=demo packages='--package router --package nodeguard --package gatehouse-tests'; }
    # shellcheck disable=SC2086 # a list of words
    stage build quick_cargo build --locked --profile "$profile" $packages --bin router --bin nodeguard --bin demo
    [ "$failed" = 0 ] || finish
    cat "$scratch/table"
    rm -rf "$scratch"
    # In place of this shell, so that every signal reaches the program that has something to clear away.
    GATEHOUSE_ROUTER=$built/router GATEHOUSE_NODEGUARD=$built/nodeguard exec "$built/demo" "$@"
}

demo_cluster() {
    [ "$(id -u)" = 0 ] || die "this needs root, for hosts of its own: sudo ./x demo cluster"
    begin
    # shellcheck disable=SC2086
    set_up cargo-web:rust $NEEDS_BUILD $NEEDS_EDGE $NEEDS_HOSTS $NEEDS_KUBERNETES
    # With what stands in for parts of a cluster that are in no package.
    stage build quick_cargo build --locked --bins
    [ "$failed" = 1 ] || stage 'root of real hosts' as_root_x host-root-made
    [ "$failed" = 1 ] || stage 'Kubernetes from its sources' build_kubernetes
    [ "$failed" = 1 ] || stage 'programs beside Kubernetes' build_parts
    [ "$failed" = 0 ] || finish
    cat "$scratch/table"
    rm -rf "$scratch"
    GATEHOUSE_ROUTER=$target/debug/router GATEHOUSE_NODEGUARD=$target/debug/nodeguard \
        GATEHOUSE_PROVISIONER=$target/debug/provisioner exec "$target/debug/demo" cluster
}

run_tests() {
    begin
    # shellcheck disable=SC2086
    case ${1-} in
        '') [ "$(id -u)" = 0 ] || { command -v sudo >/dev/null && sudo -v; } ||
                die "the end-to-end tests need root, by itself or by sudo; ./x test fast does not"
            set_up cargo-web:rust $NEEDS_BUILD $NEEDS_EDGE $NEEDS_HOSTS $NEEDS_GUARD $NEEDS_BPF $NEEDS_REGISTRY \
                $NEEDS_KUBERNETES $NEEDS_PACKAGES $NEEDS_LINT docker-registry:docker-registry
            all_tests ;;
        fast)
            set_up cargo-web:rust $NEEDS_BUILD
            stage build quick_cargo build --locked --all-targets
            [ "$failed" = 1 ] || stage 'unit, property, corpus tests' sorted without-root ;;
        drills)
            [ "$(id -u)" = 0 ] || die "drills need root, for hosts of their own: sudo ./x test drills"
            set_up cargo-web:rust $NEEDS_BUILD $NEEDS_EDGE $NEEDS_HOSTS $NEEDS_KUBERNETES $NEEDS_QEMU faketime:faketime
            drills ;;
        *) wrong "test: fast, drills, fresh or nothing, not $1" ;;
    esac
    finish
}

all_tests() {
    beforehand 0 "$root/x" host-root
    # Only the clusters need it, so it gets what the rest leaves of the cores.
    beforehand 19 "$root/x" kubernetes
    # Cargo builds as the one who called us; only finished test programs become root, in sort_out.
    stage 'build, and the BPF object' together rebuild_bpf quick_cargo build --locked --all-targets
    # What is tested embeds the object that was just built, so that it has to pass where it is another one. One selection of
    # crates throughout: cargo unites features per selection, so `--package` would build most things again.
    if [ "$failed" = 0 ] && ! cmp -s "$target/rebuilt.bpf.o" ebpf/nodeguard.bpf.o; then
        export NODEGUARD_BPF_OBJECT="$target/rebuilt.bpf.o"
        stage 'build with that object' quick_cargo build --locked --all-targets
    fi
    [ "$failed" = 0 ] || finish
    # Now, because the end-to-end tests have no way to a mirror from where they run.
    stage 'root of real hosts' as_root_x host-root-made
    stage schemathesis python_tool schemathesis
    stage checkov python_tool checkov
    stage 'programs beside Kubernetes' build_parts
    [ "$failed" = 0 ] || finish
    stage 'unit tests, and upgrades' together build_for_upgrades sorted without-root
    stage 'end-to-end tests' two_at_once with-root-other with-root-registry with-root-alone
    stage 'Kubernetes from its sources' build_kubernetes
    stage 'later releases of Kubernetes' fetch_later_kubernetes
    stage 'clusters on real hosts' two_at_once clusters-one clusters-other
    lint_rust
}

drills() {
    stage build quick_cargo build --locked --bins --tests
    # Their times are those of what people get.
    programs=$target/release
    stage 'build for release' quick_cargo build --locked --release --bin router --bin nodeguard --bin provisioner
    stage 'root of real hosts' as_root_x host-root-made
    . "$root/tests/host/qemu.sh"
    stage 'root of a virtual machine' qemu_root
    stage 'Kubernetes from its sources' build_kubernetes
    stage 'kubeadm from the same' build_kubeadm
    stage 'later releases of Kubernetes' fetch_later_kubernetes
    stage 'programs beside Kubernetes' build_parts
    [ "$failed" = 0 ] || finish
    found=$target/results
    rm -rf "$found"
    mkdir -p "$found"
    GATEHOUSE_RESULTS=$found
    export GATEHOUSE_RESULTS
    stage 'versions, sizes and addresses' sorted clusters --test ns_cluster_changes
    stage drills sorted drills --test 'ns_drills_*'
    [ "$failed" = 1 ] || stage page provisioner_page
}

# A second build of the node guard, with other BPF instructions: what an upgrade is tested with. The first one's libraries
# serve it as well: with a test among what is built, cargo wants them with the same features.
build_other_nodeguard() {
    if [ ! -d "$target/other" ]; then
        mkdir -p "$target/other/debug/deps"
        cp -a "$target/debug/.fingerprint" "$target/debug/build" "$target/other/debug"
        cp -a "$target"/debug/deps/lib* "$target/other/debug/deps"
    fi
    ebpf/build.sh other "$target/other.bpf.o" &&
        NODEGUARD_BPF_OBJECT=$target/other.bpf.o cargo build --locked --bin nodeguard --test planes_agree \
            --target-dir "$target/other"
}

packages() {
    begin
    # shellcheck disable=SC2086
    set_up cargo-web:rust $NEEDS_BUILD $NEEDS_PACKAGES
    # Each is newer than those of earlier commits.
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)+$(git log -1 --format=%cd.%h --date=format:%Y%m%d%H%M%S)
    stage build quick_cargo build --locked --release --bin router --bin nodeguard --bin provisioner
    [ "$failed" = 1 ] || stage packages debian/build.sh "$target/release" "$version" "$target/packages/release"
    [ "$failed" = 1 ] || ls "$target"/packages/release/*.deb
    finish
}

# Two versions, so that there is something to upgrade from: of the node guard the other build.
build_for_upgrades() {
    build_other_nodeguard || return
    earlier=$target/other/programs
    mkdir -p "$earlier"
    ln -sf "$target/debug/router" "$target/debug/provisioner" "$target/other/debug/nodeguard" "$earlier"
    # They are installed once, on this machine.
    export DPKG_DEB_COMPRESSOR_TYPE=none
    debian/build.sh "$earlier" 0.0.1 "$target/packages/before" &&
        debian/build.sh "$target/debug" 0.0.2 "$target/packages/now"
}

# python_tool NAME: with every version and hash pinned. A copy of the list marks it as finished. Some leave files in TMPDIR.
python_tool() (
    TMPDIR=$scratch
    export TMPDIR
    tool_home=$target/tools/$1 pinned=$root/tests/$1/requirements.txt
    if cmp -s "$pinned" "$tool_home/requirements.txt" && "$tool_home/bin/$1" --version; then return; fi
    rm -rf "$tool_home"
    # Debian's own python3, whose venv was installed, whichever comes first in PATH.
    /usr/bin/python3 -m venv "$tool_home" &&
        "$tool_home/bin/pip" --disable-pip-version-check --quiet install --require-hashes --requirement "$pinned" &&
        "$tool_home/bin/$1" --version && cp "$pinned" "$tool_home/requirements.txt"
)

rebuild_bpf() { mkdir -p "$target" && ebpf/build.sh check "$target/rebuilt.bpf.o"; }

bpf() {
    begin
    # shellcheck disable=SC2086
    set_up cargo-web:rust $NEEDS_BUILD $NEEDS_BPF
    case ${1-} in
        '') stage 'BPF object from its sources' rebuild_bpf ;;
        write) stage 'new BPF object' ebpf/build.sh write ;;
        *) wrong "bpf: write or nothing, not $1" ;;
    esac
    finish
}

# What pages of docs/results are made of: tests that also write down what they counted.
results() {
    case ${1-} in
        nodeguard | registry-drills) ;;
        *) wrong "results: of what? There are two: nodeguard and registry-drills" ;;
    esac
    begin
    # shellcheck disable=SC2086
    set_up cargo-web:rust $NEEDS_BUILD $NEEDS_EDGE $NEEDS_HOSTS $NEEDS_GUARD $NEEDS_BPF $NEEDS_REGISTRY
    stage build quick_cargo build --locked --all-targets
    if [ "$1" = nodeguard ]; then
        stage 'another build, for upgrades' build_other_nodeguard
        stage 'root of real hosts' as_root_x host-root-made
    fi
    [ "$failed" = 0 ] || finish
    found=$target/results
    rm -rf "$found"
    mkdir -p "$found"
    GATEHOUSE_RESULTS=$found
    export GATEHOUSE_RESULTS
    if [ "$1" = nodeguard ]; then
        stage counts sorted with-root --test ns_isolation --test ns_isolation_mutants --test ns_guard_floods \
            --test ns_guard_boot
        [ "$failed" = 1 ] || stage page nodeguard_page
    else
        stage counts sorted with-root --test ns_registry_drills --test ns_registry_storm \
            --test ns_registry_stolen --test ns_registry_tickets --test ns_virtual_address
        [ "$failed" = 1 ] || stage page registry_drills_page
    fi
    finish
}

# counted PART...: all of these are among the results.
counted() {
    for name; do [ -s "$found/$name.md" ] || { echo "x: there is no $found/$name.md"; return 1; }; done
}

# written_by COMMAND: where the numbers of a page come from.
written_by() {
    cat <<TEXT

Written by \`./x $1\`, on $(date -u +%Y-%m-%d) at commit
$(git rev-parse --short HEAD), Linux $(uname -r), $(nproc) cores. Raw numbers are left in \`target/results\`.
TEXT
}

nodeguard_page() {
    # shellcheck disable=SC2046 # names without spaces
    set -- $(printf 'nodeguard-%s ' boot conditions elements floods matrix rules tables)
    counted "$@" || return
    {
        echo '# nodeguard: who reached which port'
        written_by 'results nodeguard'
        section 'The matrix' nodeguard-matrix <<'TEXT'
Every case is sent for real, by clients and as crafted frames, in network namespaces with kube-proxy-like DNAT, masquerade
and a VXLAN device: nodes, routers, strangers, pods of this and of another tenant, Services of a tenant pointed at isolated
ports. A case passes if the packet comes out where it should, or if exactly the expected counter rises. With the guard off
everything gets through. BPF alone is asked only what it can see: not what a Service turned towards a node, nor by which
device a source should have come.
TEXT
        section 'Without any one rule' nodeguard-rules <<'TEXT'
Each rule of the compiled rulesets taken out on all nodes; the first case that then fails.
TEXT
        section 'Without any one condition of a rule' nodeguard-conditions <<'TEXT'
Two conditions only save time: a later chain asks again.
TEXT
        printf '\nOf %s elements of sets and %s entries of the BPF tables, each taken out alone, each is missed by some case.\n' \
            "$(tail -n +3 "$found/nodeguard-elements.md" | wc -l)" "$(tail -n +3 "$found/nodeguard-tables.md" | wc -l)"
        section 'Under a flood' nodeguard-floods <<'TEXT'
A stranger sends to isolated TCP and UDP ports over IPv4 and IPv6 while the guard changes. What gets through is counted by
a chain of somebody else. A peer echoes data at the same time. In the rows of mishaps and of the link a third of the frames
goes to an address that the node has only for moments.
TEXT
        section 'Boots' nodeguard-boot <<'TEXT'
On a host with systemd: floods begin before its network does. Counted inside by a table of its own, and outside by what the
stranger is answered.
TEXT
    } >docs/results/nodeguard.md
}

registry_drills_page() {
    set -- edge-clients-move registry-drills registry-stolen registry-stolen-load registry-storm registry-storm-load \
        registry-tickets
    counted "$@" || return
    {
        echo '# Drills on the route registry and the edge'
        written_by 'results registry-drills'
        cat <<'TEXT'

Every host is a network namespace: three members of etcd, three routers, tenants' workers with NGINX and a registrar beside each,
clients. Everything is a debug build, and all of it shares the cores above, so times are those of a busy machine.

Clients send 40 requests a second each, know every router's address (but for the virtual address) and do as browsers do. A GET is
asked again at the next address as long as no byte of its answer has come: it has failed when no address is left, and a drill
passes with none. What cannot be asked again is counted apart: a POST that was sent and not answered, and an answer that had
begun and broke.
TEXT
        section 'Something fails' registry-drills <<'TEXT'
Announcements hold for 5 s and are renewed every second. Every tenth request is a POST. No answer came from another tenant. What
lapses is counted from the last renewal that was accepted, up to the last moment at which any router was seen with it; beside it
stands a lease of etcd that no router knows, renewed last a moment later: what is left is the routers' own. Clocks that are wrong
are routers' and registrars', by what their logs say; etcd's are not changed. Where a worker's host dies, clients would wait
20 s for an answer.
TEXT
        section 'A thousand registrars' registry-storm <<'TEXT'
20 tenants with 50 registrars each begin at the same moment, all with the first router: 1,020 names. Announcements hold for 30 s and
are renewed every 10 s; when all registrars are killed, everything is to be gone 1 s after a lease of etcd that no router knows and
that was renewed after all of theirs. They are the registrar as a library, 50 in a process: a thousand processes of a debug build
would take 12 GB. A batch is one change of a router's table, counted at all three; 429 and 5xx are calls that came too soon and
were made again.
TEXT
        section 'Meanwhile, clients of other tenants' registry-storm-load <<'TEXT'
Of two tenants that have nothing to do with the thousand; every tenth request is a POST.
TEXT
        section 'A stolen credential' registry-stolen <<'TEXT'
Every call of the API's document is aimed at the things of tenant acme with what was stolen from tenant globex, at all three routers.
Afterwards the store holds what it held, byte for byte, and routers' tables are the same. Refused changes are in the audit log,
calls of nobody are not.
TEXT
        section 'Meanwhile, clients of both tenants' registry-stolen-load <<'TEXT'
Every tenth request is a POST. No answer came from the other tenant.
TEXT
        section 'Session tickets' registry-tickets <<'TEXT'
Sessions that openssl began at one router and offers to the others. A rotation is forced by deleting the key that time would end.
TEXT
        section 'Clients move to another router' edge-clients-move <<'TEXT'
GETs only. With a virtual address a client has one address, and asks again until it is answered. docs/high-availability.md says what
to choose.
TEXT
    } >docs/results/registry-drills.md
}

provisioner_page() {
    { printf '| change | took | longest gap between writes | writes | lost | pages | failed | orders | failed |\n|---|---|---|---|---|---|---|---|---|\n'
        cat "$found"/provisioner-use-*.md; } >"$found/provisioner-changes.md"
    { printf '| mishap | what is said | what mends it |\n|---|---|---|\n'
        cat "$found"/provisioner-mishap-*.md; } >"$found/provisioner-mishaps.md"
    counted provisioner-changes provisioner-mishaps provisioner-kubeadm provisioner-kubeadm-current || return
    cp "$found"/provisioner-kubeadm*.svg docs/results/ || return
    { printf '| Kubernetes | | nodes ready | all done | kubeadm | ratio until ready | ratio until done |\n|---|---|---|---|---|---|---|\n'
        cat "$found/provisioner-kubeadm.md" "$found/provisioner-kubeadm-current.md"; } >"$found/provisioner-beside.md"
    {
        echo '# Drills on clusters and their provisioner'
        written_by 'test drills'
        cat <<'TEXT'

Hosts are Debians with systemd and sshd in namespaces of one machine, with real etcd, containerd and Kubernetes; flannel and the
ingress controller are doubles.
TEXT
        section 'While people use the cluster' provisioner-changes <<'TEXT'
One after the other, somebody asks for a page through the router, sends an order there by POST, which nobody repeats, and writes an
object through the API. A write that fails is repeated; in the end every one that was acknowledged is looked for. The page comes from
two pods, of which a disruption budget keeps one. "killed after each step" is the provisioner, which somebody starts again each time. An upgrade goes from Kubernetes 1.20
and etcd 3.4 to 1.21 and 3.5. With a single master nobody writes while that one restarts.
TEXT
        section 'What goes wrong' provisioner-mishaps <<'TEXT'
One after the other, in a cluster that begins with three masters and a worker. Afterwards it is well, and what was written
before is there.
TEXT
        section 'Beside kubeadm' provisioner-beside <<'TEXT'
The same programs, on the same machine, one tool after the other, from bare hosts on: medians of five runs, with the least and the
greatest ratio. Both take Docker with Kubernetes 1.20, and containerd with a current one. kubeadm is done once all nodes are ready.
`provisioner apply` has an encrypted etcd with accounts and node guards by then, goes on with DNS, the ingress controller and routes, and
looks at all hosts again. "Once more" is `apply` again, and `kubeadm upgrade apply` with the same version.

A script (`tests/src/cluster/kubeadm.sh`) prepares kubeadm's hosts at the same time, and routes between hosts are its pods' network.
Nobody waits for its kube-proxy, a pod that Docker does not start where the machine lacks `CAP_SYS_RESOURCE`. Where the time of the
last run goes: [with 1.20](provisioner-kubeadm.svg), and [with a current Kubernetes](provisioner-kubeadm-current.svg).
TEXT
    } >docs/results/provisioner.md
}

# section TITLE NAME: a part of the page: what is read, then the part's file among the results.
section() {
    printf '\n## %s\n\n' "$1"
    cat
    echo
    cat "$found/$2.md"
}

# Our own functions as root, and with what our environment says of mirrors, proxies and where to build.
as_root_x() {
    if [ "$(id -u)" = 0 ]; then "$root/x" "$@"; else sudo --preserve-env "$root/x" "$@"; fi
}

prepare_host_root() {
    begin
    # shellcheck disable=SC2086
    set_up $NEEDS_HOSTS
    stage 'root of real hosts' as_root_x host-root-made
    finish
}

prepare_kubernetes() {
    begin
    # shellcheck disable=SC2086
    set_up $NEEDS_KUBERNETES
    stage 'Kubernetes from its sources' build_kubernetes
    stage 'later releases of Kubernetes' fetch_later_kubernetes
    stage 'programs beside Kubernetes' build_parts
    finish
}

# sorted PART [ARGUMENT...]: the test programs whose part begins so; each belongs to exactly one. Arguments go to cargo test.
# Property tests try the same inputs each time, unless PROPTEST_RNG_SEED says others.
sorted() {
    part=$1
    shift
    programs=${programs-$target/debug}
    env GATEHOUSE_PART="$part" PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED-1}" GATEHOUSE_ROUTER="$programs/router" \
        GATEHOUSE_NODEGUARD="$programs/nodeguard" GATEHOUSE_NODEGUARD_NEXT="$target/other/debug/nodeguard" \
        GATEHOUSE_PROVISIONER="$programs/provisioner" \
        GATEHOUSE_SCHEMATHESIS="$target/tools/schemathesis/bin/schemathesis" \
        GATEHOUSE_CHECKOV="$target/tools/checkov/bin/checkov" \
        cargo test --locked --no-fail-fast \
        --config "target.'cfg(all())'.runner = ['$root/x', 'sort-out']" "$@"
}

# two_at_once FIRST SECOND [LAST]: arguments of `sorted` each. These tests wait for most of their time, so two programs run at
# once; not the last ones, which take the whole machine or look at how long people wait.
two_at_once() {
    ended=0
    # shellcheck disable=SC2086 # one argument a word
    together "sorted $2" sorted $1 || ended=$?
    # shellcheck disable=SC2086
    [ -z "${3-}" ] || sorted $3 || ended=$?
    return "$ended"
}

# together SIDE COMMAND...: runs the command line SIDE beside the other one, and shows what it said afterwards. Fails if either does.
together() {
    # shellcheck disable=SC2086 # one argument a word
    $1 >"$scratch/beside" 2>&1 &
    beside=$! result_of_both=0
    shift
    "$@" || result_of_both=$?
    wait "$beside" || result_of_both=$?
    cat "$scratch/beside"
    return "$result_of_both"
}

lint() {
    begin
    # shellcheck disable=SC2086
    set_up cargo-web:rust $NEEDS_BUILD $NEEDS_LINT shellcheck:shellcheck
    lint_rust
    # Here rather than in `test`, which builds what ships and none of its rivals.
    stage 'unit tests of benches' cargo test --locked --package gatehouse-benches --package gatehouse-bench-nodeguard
    # The programs themselves are for another target, and what they share with the daemon for both.
    stage 'clippy of ebpf' cargo clippy --locked --manifest-path ebpf/Cargo.toml --package gatehouse-ebpf-common \
        --target-dir "$target/ebpf" -- -D warnings
    stage cargo-deny deny
    stage shellcheck shellcheck --shell=sh --external-sources x tests/host/fresh.sh tests/host/root.sh \
        tests/host/conda.sh tests/host/kubernetes.sh tests/host/parts.sh tests/host/qemu.sh \
        ebpf/build.sh ebpf/linker.sh debian/build.sh
    finish
}

# Programs whose lib.rs says which module stands on which.
floors() {
    sound=0
    for crate in registry router nodeguard; do
        # shellcheck disable=SC2046 # names without spaces
        awk -f tests/floors.awk "$crate/src/lib.rs" $(find "$crate/src" -name '*.rs' ! -path "$crate/src/lib.rs") || sound=1
    done
    return "$sound"
}

lint_rust() {
    stage 'no upward use' floors
    stage rustfmt cargo fmt --all --check
    stage 'rustfmt of ebpf' cargo fmt --manifest-path ebpf/Cargo.toml --all --check
    stage clippy quick_cargo clippy --locked --workspace --all-targets -- -D warnings
}

deny() {
    tool cargo-deny "$DENY_VERSION" && "$target/tools/bin/cargo-deny" --locked check licenses bans sources || return
    # The default members are what ships. deny.toml must tolerate ring for the sake of benches/; this does not.
    shipped=$(cargo tree --locked --edges normal,build --prefix none) || return
    if printf '%s\n' "$shipped" | grep -E '^(ring|serde_yaml) '; then echo 'x: only benches/ may bring these' && return 1; fi
}

# tool NAME VERSION: compiled once into target/tools.
tool() {
    case $("$target/tools/bin/$1" --version 2>/dev/null) in *" $2") return 0 ;; esac
    cargo install "$1" --version "$2" --locked --root "$target/tools" --target-dir "$target/tools/build"
}

bench() {
    case ${1-} in
        router) shift; bench_beside router "$NEEDS_PEERS" "$@" ;;
        nodeguard) shift; bench_nodeguard "$@" ;;
        registry) shift; bench_beside registry "$NEEDS_REGISTRY" "$@" ;;
        *) wrong "bench: what? There are three: router, nodeguard and registry" ;;
    esac
}

# What stands beside the router on this machine, and the packages it needs.
bench_beside() {
    what=$1 needs=$2
    shift 2
    begin
    # shellcheck disable=SC2086
    set_up cargo-web:rust $NEEDS_BUILD $NEEDS_EDGE $needs
    # Two builds on purpose: in one, pingora's choice of features would change the router that is measured.
    stage 'build router' cargo build --locked --release --package router
    stage 'build bench' cargo build --locked --release --package gatehouse-benches
    [ "$failed" = 0 ] || finish
    cat "$scratch/table"
    rm -rf "$scratch"
    GATEHOUSE_ROUTER=$target/release/router exec "$target/release/gatehouse-benches" "$what" "$@"
}

bench_nodeguard() {
    [ "$(id -u)" = 0 ] || die "this needs root, for network namespaces and BPF: sudo ./x bench nodeguard"
    begin
    # shellcheck disable=SC2086
    set_up cargo-web:rust $NEEDS_BUILD $NEEDS_FIREWALLS
    # Two builds here as well: what is measured is what ships.
    stage 'build nodeguard' cargo build --locked --release --package nodeguard
    stage 'build bench' cargo build --locked --release --package gatehouse-bench-nodeguard
    [ "$failed" = 0 ] || finish
    cat "$scratch/table"
    rm -rf "$scratch"
    GATEHOUSE_NODEGUARD=$target/release/nodeguard exec "$target/release/gatehouse-bench-nodeguard" "$@"
}

fuzz() {
    begin
    # shellcheck disable=SC2086
    set_up cargo-web:rust $NEEDS_BUILD g++:c++
    cargo fuzz --version >/dev/null 2>&1 || tool cargo-fuzz "$FUZZ_VERSION"
    rm -rf "$scratch"
    PATH=$target/tools/bin:$PATH
    if [ $# = 0 ]; then
        for crate in router nodeguard; do (cd "$crate" && cargo fuzz list); done
        exit
    fi
    crate=
    for each in router nodeguard; do [ ! -e "$each/fuzz/fuzz_targets/$1.rs" ] || crate=$each; done
    [ -n "$crate" ] || wrong "fuzz: there is no target '$1'"
    cd "$crate"
    # New inputs go here and not among the ones that were chosen for the repository.
    found=$target/fuzz/$1
    mkdir -p "$found"
    if cargo +nightly --version >/dev/null 2>&1; then
        exec cargo +nightly fuzz run "$1" "$found" "$root/$crate/fuzz/corpus/$1" -- -max_total_time="${2:-60}"
    fi
    say 'no nightly toolchain: without the address sanitizer'
    exec cargo fuzz run --sanitizer none "$1" "$found" "$root/$crate/fuzz/corpus/$1" -- -max_total_time="${2:-60}"
}

# ---- end-to-end tests in namespaces of their own ----

# Cargo hands us each test program, in the folder of its crate; those of tests/ need root.
sort_out() {
    case ${CARGO_PKG_NAME-}:${1##*/} in
        # Two halves that take equally long. Clusters of three masters are all in one: six are too many for two cores.
        gatehouse-tests:ns_cluster_certificates* | gatehouse-tests:ns_cluster_grows* | gatehouse-tests:ns_cluster_restored*)
            needs=clusters-one ;;
        gatehouse-tests:ns_cluster_*) needs=clusters-other ;;
        gatehouse-tests:ns_drills_*) needs=drills ;;
        gatehouse-tests:*flood* | gatehouse-tests:*guard_boot* | gatehouse-tests:*storm* | gatehouse-tests:*mutants*)
            needs=with-root-alone ;;
        gatehouse-tests:ns_registry*) needs=with-root-registry ;;
        gatehouse-tests:*) needs=with-root-other ;;
        *) needs=without-root ;;
    esac
    case $needs in
        "${GATEHOUSE_PART:?}"*) ;;
        *) echo "(belongs to the tests $needs)" && return ;;
    esac
    if [ "$needs" = without-root ]; then within_limit "$@"; else in_namespaces "$@"; fi
}

# A test that hangs is to fail by itself, and not with all that comes after it. The longest program takes 14 minutes, and the
# longest drill 20.
within_limit() { timeout --foreground --verbose 30m "$@"; }

# Runs one test program where it can neither harm nor litter the machine.
in_namespaces() {
    [ "$(id -u)" = 0 ] || exec sudo --preserve-env "$root/x" in-namespaces "$@"
    exec unshare --mount --net --pid --uts --ipc --propagation private --fork --kill-child --mount-proc \
        "$root/x" watched "$@"
}

watched() {
    [ $$ = 1 ] || die "watched: only as the first process of its own namespace"
    mkdir -p /run/netns
    mount -t tmpfs tmpfs /run/netns
    mount -t sysfs sysfs /sys
    mount -t tmpfs -o mode=1777 tmpfs /dev/shm
    ip link set lo up
    own_tmp "$root" "$1" "${XDG_CACHE_HOME-}" "${GATEHOUSE_KUBE_DIR-}"
    nothing_left_by within_limit env -u TMPDIR "$@"
}

# own_tmp PATH...: a /tmp of our own, in which these paths are still there.
own_tmp() {
    mkdir /dev/shm/kept
    for path in "$@"; do
        case $path in /tmp/?*) top=${path#/tmp/} top=${top%%/*} ;; *) continue ;; esac
        if [ -e "/dev/shm/kept/$top" ] || [ ! -d "/tmp/$top" ]; then continue; fi
        mkdir "/dev/shm/kept/$top"
        mount --bind "/tmp/$top" "/dev/shm/kept/$top"
    done
    mount -t tmpfs -o mode=1777 tmpfs /tmp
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

# nothing_left_by COMMAND...: runs it and fails with it, or because the machine is not as it was before.
nothing_left_by() {
    before=$(snapshot) status=0
    "$@" || status=$?
    for patience in 1 1 1 1 0; do
        after=$(snapshot)
        [ "$before" != "$after" ] || return "$status"
        sleep "$patience"
    done
    echo "x: something is left of: $*" >&2
    printf '%s\n' "$after" | grep -vxF -e "$before" | sed 's/^/  came: /' >&2 || :
    printf '%s\n' "$before" | grep -vxF -e "$after" | sed 's/^/  went: /' >&2 || :
    return 1
}

# What can be left behind, one line each.
snapshot() {
    for name in /run/netns/* /sys/class/net/* /dev/shm/* /tmp/* /tmp/.[!.]*; do
        if [ -e "$name" ] || [ -L "$name" ]; then echo "entry $name"; fi
    done
    sed 's/^/mount /' /proc/self/mounts
    stat -c 'device %n %A %u:%g' /dev/*
    if command -v nft >/dev/null; then nft --stateless list ruleset | sed 's/^/nft /'; fi
    # Only here, where every process but the two that look is one of theirs.
    read -r looker rest </proc/self/stat
    for name in /proc/[0-9]*; do
        case ${name#/proc/} in 1 | "$looker") continue ;; esac
        read -r rest program state rest 2>/dev/null <"$name/stat" || continue
        [ "$state" = Z ] || echo "process $program"
    done
}

# ---- the door ----

main() {
    command=${1-help}
    [ $# = 0 ] || shift
    case $command in
        sort-out) sort_out "$@"; return ;;
        in-namespaces) in_namespaces "$@"; return ;;
        watched) watched "$@"; return ;;
        in-bare-root) . "$root/tests/host/fresh.sh"; in_bare_root "$@"; return ;;
    esac
    cd "$root"
    . "$root/tests/host/conda.sh"
    . "$root/tests/host/kubernetes.sh"
    . "$root/tests/host/parts.sh"
    target=${CARGO_TARGET_DIR:-$root/target}
    # A log is no terminal; cargo would not colour it for us.
    if [ -t 1 ] && [ "${CI-}" != true ]; then export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-always}"; fi
    case $command in
        help | --help | -h) help ;;
        demo) demo "$@" ;;
        test)
            [ "${1-}" = fresh ] || { run_tests "$@"; return; }
            shift
            . "$root/tests/host/fresh.sh"
            fresh "$@" ;;
        package) packages ;;
        bpf) bpf "$@" ;;
        results) results "$@" ;;
        host-root) prepare_host_root ;;
        kubernetes) prepare_kubernetes ;;
        host-root-made) . "$root/tests/host/root.sh"; host_root ;;
        lint) lint ;;
        bench) bench "$@" ;;
        fuzz) fuzz "$@" ;;
        *) wrong "there is no command '$command'" ;;
    esac
}

# On one line: a shell reads its script as it goes, and somebody may save another version of it meanwhile.
main "$@"; exit
