#!/bin/sh
# The entry point for building, testing and measuring Gatehouse: see `./x help`.
# POSIX sh. Each command does its own set-up, so any of them can be the first thing run on a fresh Debian 12.
# shellcheck disable=SC2317,SC2034 # functions are called by way of stage and trap; tests/host reads the lists
set -eu

root=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
PATH=${PATH:-/usr/bin:/bin}:/usr/local/sbin:/usr/sbin:/sbin
HOME=${HOME:-/root}
# Tools, as VERSION[:BUILD:SHA256] of conda-forge's package.
NEXTEST=0.9.132:hb17b654_0:a77214b86490ccf69d3f3fe90cdd25fb537d9b55a717b9ba86cc1b7ade0e45a1
DENY=0.19.0:hb17b654_0:2fde7b941f0dbffabd1bbf73bd28bc7f68b122b3aa096fb8da26feca76000ce8
FUZZ=0.13.2
ACTIONLINT=1.7.12:h8bc977c_0:1fff5ee0d83045ef90104ca83f52b4c44feb4ab2036fc7903fe9733f50721209
MDBOOK=0.5.2:hb17b654_0:2657d098213214b835a905e8fadb4e07420e74743462e3fa8951c5b7cc6e1947
export PATH HOME

# What a command needs, as PACKAGE:PROOF. A program of that name, or a file that matches, proves that it is there.
NEEDS_BUILD='gcc:cc libc6-dev:/usr/include/stdlib.h'
NEEDS_ETCD='etcd-server:etcd etcd-client:etcdctl'
NEEDS_EDGE='iproute2:ip nginx:nginx curl:curl openssl:openssl nghttp2-client:h2load'
NEEDS_HOSTS='debootstrap:debootstrap util-linux:nsenter openssh-client:ssh nftables:nft'
NEEDS_QEMU='qemu-system-x86:qemu-system-x86_64 e2fsprogs:mkfs.ext4'
NEEDS_GUARD='iproute2:ip iptables:iptables nftables:nft bpftool:bpftool conntrack:conntrack procps:sysctl curl:curl openssl:openssl'
# Debian's Rust beside whichever builds the rest: it alone has core for BPF compiled.
NEEDS_BPF='rustc-web:/usr/bin/rustc libstd-rust-web-dev-bpf:/usr/lib/rustlib/bpfel-unknown-none/lib
    llvm-22:/usr/lib/llvm-22/bin/opt'
# Some of the benches' rivals are written in C++.
NEEDS_BENCHES='cmake:cmake make:make g++:c++'
NEEDS_PACKAGES='debhelper:dh dpkg-dev:dpkg-buildpackage'
NEEDS_UNPACKING_PEERS="micromamba debian-archive-keyring:/usr/share/keyrings/debian-archive-keyring.gpg"
NEEDS_PEERS="$NEEDS_UNPACKING_PEERS linux-perf:perf nftables:nft conntrack:conntrack $NEEDS_BENCHES"
NEEDS_FIREWALLS='iproute2:ip nftables:nft iptables:iptables-legacy ipset:ipset ethtool:ethtool util-linux:taskset'

help() {
    cat <<'TEXT'
Usage: ./x COMMAND

Every command sets up its own dependencies. It lists and installs missing Debian packages (as root or with sudo).
Rust 1.100 or newer must be installed (https://rustup.rs), and for tests and linters micromamba. Downloads are cached in ~/.cache/gatehouse (XDG_CACHE_HOME).

Demos and playground (these clean up on exit, also after Ctrl-C):

  demo            Run a router in front of two tenants with NGINX workers, and send requests with curl. Shows route
                  announcements, a failed health check, an expired lease, and a rejected claim to another tenant's
                  name. Then probes every isolated port of a guarded cluster from an untrusted host. Uses network
                  namespaces; without root, runs only the router and registrars, on loopback. Takes under 5 minutes
                  the first time on two cores (mostly compiling), then about 15 seconds.

  demo cluster    Provision a cluster on three bare Debian hosts, use it with kubectl and curl through the router,
                  scan it from a neighbour's host, then destroy it and check that the hosts are unchanged. Needs root.

  demo broker     Two tenants order clusters with `gatehouse`. One adds a worker, deletes its cluster and
                  restores it on reimaged hosts; the other reaches nothing of it. Needs root.

  playground [--bundle BUNDLE] [--platform [SPARE...] | --tutorial [SPARE...] | MASTERS WORKERS [SPARE...]]
                  Boot bare hosts (default: 1 master, 2 workers) and a router with a route registry, write
                  cluster.yaml, and open a shell with provisioner and kubectl. Exit the shell to remove everything.
                  SPARE names extra hosts, such as w3. BUNDLE replaces the test bundle, whose add-ons are test
                  doubles. --platform (with an ACME CA) and --tutorial configure nothing, for tutorial.md and
                  manual-setup.md in docs/getting-started. Needs root.

Tests and checks:

  test [--prepare]
                  Check formatting, then run the unit, router, registry, guard and cluster tests. Each end-to-end test
                  runs as root in its own namespaces and fails if it leaves anything behind. --prepare only builds and
                  downloads what they need.

  test SUBJECT [FILTER...]
                  Run one part of `./x test`: router, registry, guard, provisioner, broker, clusters, harness, docs, or
                  fast (all unit tests; needs no root). Runs the tests whose names contain a FILTER and stops at the first
                  failure.
                      ./x test router tls::
                      ./x test guard --repeat 10 friends::     --repeat works in every tier

  test long [NAME... | --unproven] [--list] [--prepare] [--release]
                  Run scenarios that take minutes each: cluster life cycle, floods, registrar storms, packages and
                  third-party checkers. A run on committed files records each result in .git/scenario-results.
                  --unproven selects those that a release needs and that have not passed on the current product sources.
                  --list only prints the selected names. --prepare only builds and downloads what they need.
                  --release tests the release build of the four binaries. CI runs day::short.

  test long --status
                  List each scenario that a release needs, with its duration and whether it is proven.

  test drills [NAME...] [--list]
                  Run every cluster operation on up to six hosts while provisioners, etcd leaders, hosts, links and
                  disks fail. Uses release builds; three drills boot Debian's kernels in QEMU. A full run takes over
                  two hours on an idle machine; the drill kubeadm prints the figures of docs/results/provisioner.md.
                  Needs root and x86.

  test osb FILE   Check the broker with schemathesis against FILE, the openapi.yaml of the Open Service Broker API 2.17
                  (github.com/openservicebrokerapi/servicebroker). Exceptions: tests/schemathesis/osb-exceptions.txt.

  test fresh [COMMAND...]
                  Run `./x demo` and `./x test`, or each COMMAND, in a new Debian 12 root that has only git,
                  ca-certificates and this machine's Rust. Tests COMMITTED changes only. Needs root, and several GB in /var/tmp while it runs.
                      ./x test fresh './x test fast'
                      GATEHOUSE_MIRROR=http://... ./x test fresh    use another Debian mirror

  lint            Run rustfmt, the module layering check, shellcheck, actionlint, tsc on the web pages, mypy on the
                  OpenStack provider, cargo-deny (licences, bans, sources), and clippy on all targets with warnings denied.

  advisories      Check the dependencies against the RustSec advisory database. Needs access to GitHub.

  fuzz [TARGET [SECONDS]]
                  Run a fuzz target (default: 60 seconds), or list the targets. Uses the address sanitizer if rustup
                  has a nightly toolchain that is new enough.

Builds and downloads:

  package         Build Debian packages of the router, node guard, provisioner and client in target/packages/release,
                  with units, users, man pages and shell completions. DEBFULLNAME and DEBEMAIL set the maintainer.

  release         Tag the commit with its version. Refuses unless every long scenario, except the scheduled searches with new
                  seeds, has passed on the same product sources.

  docs            Build the manual as a site with search in target/site, with mdBook. Links to source code lead to
                  GATEHOUSE_SOURCE_URL, by default to this checkout.

  bpf [write]     Rebuild the BPF objects from ebpf/ and compare them with the committed ones. After a change
                  in ebpf/, use `write` to replace those.

  hot-code        Rewrite router/hot-code.txt, the functions that the router runs in its benchmark. Release builds place
                  them together, which saves memory; an outdated list only saves less. Needs root and an idle machine.

  host-root       Build the stock Debian 13 of the test hosts in target/hosts, from apt's Debian mirror (or GATEHOUSE_MIRROR).
                  Other commands do this on first use. With GATEHOUSE_HOST_RELEASE=bookworm, all of them use Debian 12.

  kubernetes      Download the binaries of the test clusters: Kubernetes 1.34.3, 1.33.4 (to upgrade from) and 1.20.3
                  (for Docker) and CoreDNS from conda-forge (x86 only); etcd and container runtimes from Debian. Other
                  commands do this on first use.

Benchmarks (they need an idle machine; see ./x bench NAME --help):

  bench router    Compare the guarded router with current NGINX and HAProxy (Debian testing), Caddy and pingora-proxy: CPU time, system
                  calls, latency, load times and memory. Needs root; about 25 minutes. Writes docs/results/router.md.

  bench visitor   Compare what a visitor on a slow line waits for with NGINX, HAProxy and Caddy: an urgent script behind images,
                  an API call beside a download, downloads, uploads, and the start of a page. Also measures the share of a line
                  that the router takes beside CUBIC. Needs root; about 25 minutes. Writes docs/results/visitor.md.

  bench path      Compare the CPU time of a request from visitor to pod, through the router, the node guards and the
                  ingress, with NGINX and plain nftables. Needs root; a few minutes. Writes docs/results/path.md.

  bench control   Compare the CPU time of a DNS query with Knot, and that of a new route file among 10,000 with that among 100.
                  Needs root; a few minutes. Writes docs/results/control.md.

  bench nodeguard Compare the node guard with iptables plus ipset and with an nftables firewall: CPU time per packet,
                  time to change a policy, and the cost of the idle daemon. Needs root; about 10 minutes. Writes
                  docs/results/nodeguard-cost.md.

  bench broker [ROUNDS]
                  Time an order, up to the first kubectl, against `provisioner apply` of the same cluster. Needs root;
                  about a minute for each round (default: 5). Prints the figures of docs/results/broker.md.

  bench policies  Measure what a packet and a change cost with 10, 1,000 and 10,000 NetworkPolicies. Needs root. Prints the
                  figures of docs/results/network-policies.md.

  bench volumes [GIB]
                  Measure PostgreSQL with this much data (default: 2) on a volume: its first backup against the last release's,
                  its conversion, the stalls and sizes of its restore points, a move against a restart, and up to 2 GiB its
                  speed against a plain directory. Needs root, and in TMPDIR a file system with a journal and room for four
                  times the data, because kubelet deletes the image of PostgreSQL from a disk that is 85% full. Takes 25 minutes
                  after the builds. Prints the figures of docs/results/volumes.md.

  bench fleet     Measure the broker with 100 to 1,000 simulated clusters: latency of last_operation and of a tenant's
                  list, time of a health sweep, and memory. About 2 minutes. Prints the first tables of docs/results/broker.md.

Environment:

  CI=true                  Disable cargo's colours
  CARGO_TARGET_DIR         Build directory (default: target)
  GATEHOUSE_KUBE_DIR, GATEHOUSE_KUBE_PREVIOUS_DIR, GATEHOUSE_KUBE_DOCKER_DIR
                           Directories with Kubernetes binaries to use in place of the three downloads
  GATEHOUSE_TEST_BUNDLE    Absolute path of a bundle to use in the cluster tests
TEXT
}

say() { printf '== %s\n' "$*"; }
die() { printf 'x: %s\n' "$*" >&2; exit "${code:-1}"; }
wrong() { code=2 die "$* (see ./x help)"; }
at_least() { [ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n 1)" = "$2" ]; }

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; elif command -v sudo >/dev/null; then sudo "$@"; else
        die "root is required and sudo is not installed; run as root: $*"
    fi
}

require_root() {
    [ "$(id -u)" = 0 ] || { command -v sudo >/dev/null && sudo -v; } ||
        die "this command needs root for network namespaces: run it as root, or install sudo"
}

# ---- stages: what each took, and a table at the end ----

begin() {
    scratch=$(mktemp -d)
    : >"$scratch/table"
    failed=0 first_began=$(date +%s)
}

# stage NAME COMMAND...: runs it and adds its time to the table. If it fails, so does ./x.
stage() {
    name=$1 began=$(date +%s) result=ok
    shift
    say "$name"
    ("$@") </dev/null || result="FAILED ($?)" failed=1
    record "$name" "$began" "$result"
    [ "$failed" = 0 ] || finish
}

record() {
    took=$(($(date +%s) - $2))
    printf '  %-34s %5d s  %s\n' "$1" "$took" "$3" >>"$scratch/table"
    say "$1: $3, $took s"
}

finish() {
    [ ! -e "$scratch/junit" ] || { slowest <"$scratch/junit"; untested_parts; }
    printf '\n  %-34s %7s  result\n' stage time
    cat "$scratch/table"
    printf '  %-34s %5d s\n' total $(($(date +%s) - first_began))
    [ "$failed" = 0 ] || die "a stage failed: see its output above"
}

# Before `exec`, which runs no trap.
hand_over() {
    cat "$scratch/table"
    clean_up
}

# in_background COMMAND...: starts early what a later stage does. That stage waits for its lock, and reports any error.
in_background() {
    # `timeout` passes a signal on to its whole process group.
    setsid timeout 1h "$@" </dev/null >/dev/null 2>&1 &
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

# set_up [rust] [micromamba] PACKAGE:PROOF...: installs the missing packages. With `rust`, it also puts a Rust that is new enough in
# PATH. With `micromamba`, it fails early if that is missing.
set_up() {
    set_up_began=$(date +%s)
    missing=
    for need; do
        proof=${need#*:}
        # shellcheck disable=SC2086 # a file's name may be a pattern
        case $need in
            rust) find_rust ;;
            micromamba) [ "$(uname -m)" != x86_64 ] || require_micromamba ;;
            *:/*) ls -d $proof >/dev/null 2>&1 || missing="$missing ${need%%:*}" ;;
            *) command -v "$proof" >/dev/null || missing="$missing ${need%%:*}" ;;
        esac
    done
    # shellcheck disable=SC2046,SC2086 # package names, one word each
    [ -z "$missing" ] || install_packages $(printf '%s\n' $missing | sort -u) </dev/null
    record set-up "$set_up_began" ok
}

find_rust() {
    wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$root/Cargo.toml")
    # sudo removes rustup's directory from PATH.
    for place in "$(dirname "$(command -v cargo || echo /usr/bin/cargo)")" "${CARGO_HOME:-$HOME/.cargo}/bin"; do
        found=$("$place/rustc" --version 2>/dev/null | cut -d ' ' -f 2)
        if [ -x "$place/cargo" ] && [ -n "$found" ] && at_least "$found" "$wanted"; then
            PATH=$place:$PATH
            say "Rust $found from $place"
            return
        fi
    done
    die "Rust $wanted or newer is not installed: install it from https://rustup.rs, or run rustup update"
}

install_packages() {
    command -v apt-get >/dev/null || die "apt-get not found: install your system's equivalents of these Debian packages: $*"
    say "installing missing Debian packages: $*"
    [ "$(id -u)" = 0 ] || command -v sudo >/dev/null || die "installing packages needs root; run as root: apt-get install $*"
    as_root apt-get -q update
    # A package's server is not to be started by its installation: ports 80 and 443 of this machine are not ours.
    if ! [ -e /usr/sbin/policy-rc.d ]; then
        policy=/usr/sbin/policy-rc.d
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null
        as_root chmod 755 "$policy"
    fi
    # --no-remove: nothing that somebody chose to have is taken away for us, such as another cargo.
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -q -o DPkg::Lock::Timeout=300 install \
        --yes --no-install-recommends --no-remove "$@" ||
        die "apt-get could not install: $*; check that its sources have Debian 12 and its security archive"
    [ -z "${policy-}" ] || as_root rm -f "$policy"
    policy=
    # Nor is it to start at the next boot, should there ever be one.
    for server in nginx:nginx haproxy:haproxy etcd-server:etcd keepalived:keepalived \
        docker-registry:docker-registry knot:knot unbound:unbound; do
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

# The compiler's jemalloc is faster with huge pages.
COMPILER_MALLOC=thp:always,metadata_thp:always
quick_cargo() { MALLOC_CONF=$COMPILER_MALLOC cargo "$@"; }

# Prints the address of the Debian archive that this machine's apt uses, unless GATEHOUSE_MIRROR names another.
debian_mirror() {
    [ -z "${GATEHOUSE_MIRROR-}" ] || { echo "$GATEHOUSE_MIRROR" && return; }
    # shellcheck disable=SC2016 # apt's own variables
    apt-get indextargets --no-release-info --format '$(RELEASE) $(COMPONENT) $(REPO_URI)' |
        awk '$1 ~ /^(bookworm|trixie)$/ && $2 == "main" && $3 ~ /\/debian(\/|\.list\/?)$/ {
            sub(/\/$/, "", $3)
            # The cloud images keep their mirrors in a file.
            if (sub(/^mirror\+file:/, "", $3)) { list = $3; getline $3 <list }
            print $3; found = 1; exit
        } END { exit !found }' || die "apt's sources have no Debian archive: set GATEHOUSE_MIRROR to the address of one"
}

# ---- commands ----

demo() {
    case ${1-} in cluster | broker) demo_cluster "$1"; return ;; esac
    # shellcheck disable=SC2086 # lists of words
    set_up rust $NEEDS_BUILD $NEEDS_EDGE
    # A newcomer waits for little else than the compiler. Who develops has most of it built already.
    built=$target/debug profile=dev packages=
    # Without the provisioner and the node guard's Kubernetes client, which it does not show.
    [ -d "$built" ] || { built=$target/demo profile=demo packages='--no-default-features --package router --package nodeguard --package gatehouse-tests'; }
    # shellcheck disable=SC2086 # a list of words
    stage build quick_cargo build --locked --profile "$profile" $packages --bin router --bin nodeguard --bin demo
    hand_over
    # In place of this shell, so that every signal reaches the program that has something to clear away.
    GATEHOUSE_ROUTER=$built/router GATEHOUSE_NODEGUARD=$built/nodeguard exec "$built/demo" "$@"
}

demo_cluster() {
    case $1 in broker*) prepare_cluster 'kubernetes pebble:pebble' ;; *) prepare_cluster kubernetes ;; esac
    exec_as_root "$target/debug/demo" "$@"
}

playground() {
    case " $* " in
        *' --help '* | *' -h '*) help && exit ;;
        *' --bundle'[\ =]*) kubernetes= ;;
        *) kubernetes=kubernetes ;;
    esac
    prepare_cluster "$PLAYGROUND $kubernetes"
    # Paths in the arguments are the caller's.
    cd "$caller"
    exec_as_root "$target/debug/stage" playground "$@"
}

prepare_cluster() {
    require_root
    # With a test among the targets, crates get the features that `./x test` builds them with.
    prepare "edge hosts parts $1" --bins --test clusters
    hand_over
}

exec_as_root() {
    [ "$(id -u)" = 0 ] || exec sudo --preserve-env "$@"
    exec "$@"
}

# What the packages ship, and so what benchmarks and drills measure. A binary built alone gets other features in its dependencies.
build_shipped() { quick_cargo build --locked --release --bin router --bin nodeguard --bin provisioner --bin provisioner-agent --bin gatehouse; }

product_version() { sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml; }

packages() {
    # shellcheck disable=SC2086
    set_up rust $NEEDS_BUILD $NEEDS_PACKAGES
    # Each is newer than those of earlier commits.
    version=$(product_version)+$(git log -1 --format=%cd.%h --date=format:%Y%m%d%H%M%S)
    stage build build_shipped
    stage packages debian/build.sh "$target/release" "$version" "$target/packages/release"
    ls "$target"/packages/release/*.deb
    finish
}

rebuild_bpf() { mkdir -p "$target" && ebpf/build.sh check "$target/rebuilt.bpf.o"; }

bpf() {
    # shellcheck disable=SC2086
    set_up rust $NEEDS_BUILD $NEEDS_BPF
    case ${1-} in
        '') stage 'BPF object from its sources' rebuild_bpf ;;
        write) stage 'new BPF object' ebpf/build.sh write ;;
        *) wrong "bpf: unknown argument '$1'; use 'write' or no argument" ;;
    esac
    finish
}

lint() {
    # shellcheck disable=SC2086
    set_up rust $NEEDS_BUILD micromamba shellcheck:shellcheck node-typescript:tsc mypy:mypy
    check_format
    stage 'module layering' floors
    stage shellcheck shellcheck --shell=sh --external-sources x .ci/run tests/host/*.sh tests/host/openstack/*.sh ebpf/*.sh debian/build.sh debian/*.postinst \
        docs/examples/*.sh provisioner/src/model/render/*.sh tests/tests/long/*.sh tests/tests/long/platform/*.sh tests/tests/long/first_disk/*.sh
    stage tsc tsc --checkJs --project router/src/admin/assets/jsconfig.json
    stage 'tsc of the fleet page' tsc --checkJs --project crates/broker/src/admin/assets/jsconfig.json
    stage 'tsc of the console' tsc --checkJs --project crates/broker/src/api/console/jsconfig.json
    stage mypy mypy --config-file tests/host/openstack/mypy.ini --cache-dir "$target/mypy" provisioner/openstack/*.py
    stage actionlint workflows
    stage cargo-deny deny
    # The pingora proxy needs 80 more crates, so the scenario `benches` checks it.
    stage clippy clippy --workspace --exclude gatehouse-bench-rival --all-targets
    stage 'clippy of the long tests' clippy --workspace --exclude gatehouse-bench-rival --test long --test drills
    # The programs themselves are for another target, and what they share with the daemon for both.
    stage 'clippy of ebpf' clippy --manifest-path ebpf/Cargo.toml --package gatehouse-ebpf-common --target-dir "$target/ebpf"
    finish
}

clippy() {
    cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
    quick_cargo clippy --locked "$@" -- -D warnings
}

workflows() {
    if [ "$(uname -m)" != x86_64 ]; then say 'actionlint is skipped: its pinned build is for x86_64' && return; fi
    tool actionlint "$ACTIONLINT" && actionlint .github/workflows/*.yml
}

advisories() {
    # shellcheck disable=SC2086
    set_up rust $NEEDS_BUILD micromamba git:git
    stage 'install cargo-deny' tool cargo-deny "$DENY"
    stage advisories cargo-deny --locked check advisories
    finish
}

check_format() {
    cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
    stage rustfmt sh -c 'cargo fmt --all --check && cargo fmt --manifest-path ebpf/Cargo.toml --all --check'
}

# Programs whose lib.rs says which module stands on which.
floors() {
    sound=0
    for crate in crates/registry router nodeguard crates/broker crates/agent provisioner; do
        # shellcheck disable=SC2046 # names without spaces
        awk -v acyclic="$([ "$crate" != provisioner ] || echo 1)" -f tests/floors.awk \
            "$crate/src/lib.rs" $(find "$crate/src" -name '*.rs' ! -path "$crate/src/lib.rs") || sound=1
    done
    if grep -rnw Site provisioner/src/cli* provisioner/src/*/cli*; then echo 'x: cli must reach hosts through operations' && sound=1; fi
    if grep -rn --exclude='tests*' --exclude-dir=tests '^use crate::platform' provisioner/src/model*; then
        echo 'x: model must reach the platform through EdgeHosts' && sound=1
    fi
    return "$sound"
}

deny() {
    tool cargo-deny "$DENY" && cargo-deny --locked check --hide-inclusion-graph licenses bans sources || return
    # The default members are what ships. deny.toml must tolerate ring for the sake of benches/; this does not.
    shipped=$(cargo tree --locked --edges normal,build --prefix none) || return
    if printf '%s\n' "$shipped" | grep -E '^(ring|serde_yaml) '; then echo 'x: only benches/ may depend on the crates above' && return 1; fi
}

# tool NAME VERSION[:BUILD:SHA256]: puts it into target/tools/bin, from conda-forge if that has it for this CPU, else compiled.
tool() {
    version=${2%%:*} build=${2#*:}
    if [ "$version" = "$2" ] || [ "$(uname -m)" != x86_64 ]; then
        cargo install "$1" --version "$version" --locked --root "$target/tools" --target-dir "$target/tools/build"
        return
    fi
    conda_forge "$cache/$1-$version" 'bin/*' "$1=$version=$build" &&
        mkdir -p "$target/tools/bin" && ln -sf "$cache/$1-$version/$1" "$target/tools/bin"
}

bench() {
    case ${1-} in
        router) shift; bench_router "$@" ;;
        visitor) shift; bench_in_namespaces visitor "$NEEDS_EDGE $NEEDS_UNPACKING_PEERS procps:sysctl chromium:chromium" "$@" ;;
        control) shift; bench_in_namespaces control "$NEEDS_EDGE $NEEDS_UNPACKING_PEERS util-linux:taskset" "$@" ;;
        path) shift; bench_in_namespaces path "$NEEDS_EDGE $NEEDS_UNPACKING_PEERS $NEEDS_GUARD" "$@" ;;
        nodeguard) shift; bench_in_namespaces nodeguard "$NEEDS_FIREWALLS" "$@" ;;
        broker) shift; demo_cluster broker-timing "$@" ;;
        policies) bench_policies ;;
        volumes) shift; bench_volumes "$@" ;;
        fleet) bench_fleet ;;
        *) wrong "bench: choose router, visitor, path, control, nodeguard, policies, volumes, broker or fleet" ;;
    esac
}

bench_policies() {
    prepare_cluster kubernetes
    build_shipped
    export GATEHOUSE_NODEGUARD="$target/release/nodeguard"
    exec_as_root "$target/debug/demo" policy-timing
}

bench_volumes() {
    prepare_cluster 'kubernetes postgres last-release'
    build_shipped
    build_release "$(last_release)" release
    GATEHOUSE_LAST_RELEASE=$cache/release-$(last_release)-optimized
    # These are not measured.
    for program in router nodeguard gatehouse; do ln -sf "$cache/release-$(last_release)/$program" "$GATEHOUSE_LAST_RELEASE"; done
    export GATEHOUSE_LAST_RELEASE GATEHOUSE_PROVISIONER="$target/release/provisioner" GATEHOUSE_PROVISIONER_AGENT="$target/release/provisioner-agent"
    exec_as_root "$target/debug/demo" volume-timing "$@"
}

bench_fleet() {
    prepare '' --bins --example simulated-broker --test broker
    hand_over
    exec "$target/debug/fleet-bench"
}

bench_router() {
    # shellcheck disable=SC2086
    set_up rust $NEEDS_BUILD $NEEDS_EDGE $NEEDS_PEERS
    stage peers unpack_peers
    case " $* " in
        *' --help '*) ;;
        *' --router'[\ =]*) [ -x "$target/release/nodeguard" ] || stage 'build for release' build_shipped ;;
        *) stage 'build for release' build_shipped ;;
    esac
    stage 'build bench' quick_cargo build --locked --profile driver --package gatehouse-benches
    hand_over
    GATEHOUSE_PEERS=$target/peers GATEHOUSE_ROUTER=$target/release/router GATEHOUSE_NODEGUARD=$target/release/nodeguard \
        exec "$target/driver/gatehouse-benches" router "$@"
}

# bench_in_namespaces NAME NEEDS ARGUMENT...
bench_in_namespaces() {
    what=$1 needs=$2
    shift 2
    [ "$(id -u)" = 0 ] || die "this command needs root for network namespaces: run sudo ./x bench $what"
    # shellcheck disable=SC2086
    set_up rust $NEEDS_BUILD $needs
    case $what in visitor | path | control) stage peers unpack_peers ;; esac
    # What is measured is built as it ships. The driver is not measured, and shares its dependencies with the tests.
    stage 'build for release' build_shipped
    # With a test among the targets, crates get the features that `./x test` builds them with.
    stage 'build bench' quick_cargo build --locked --workspace --exclude gatehouse-benches --exclude gatehouse-bench-rival \
        --bin "gatehouse-bench-$what" --bin ingress --test bpf_object
    hand_over
    GATEHOUSE_PEERS=$target/peers GATEHOUSE_NODEGUARD=$target/release/nodeguard GATEHOUSE_ROUTER=$target/release/router \
        exec "$target/debug/gatehouse-bench-$what" "$@"
}

fuzz() {
    # shellcheck disable=SC2086
    set_up rust $NEEDS_BUILD g++:c++
    cargo fuzz --version >/dev/null 2>&1 || tool cargo-fuzz "$FUZZ"
    rm -rf "$scratch"
    if [ $# = 0 ]; then
        for crate in router nodeguard crates/blocks; do (cd "$crate" && cargo fuzz list); done
        exit
    fi
    crate=
    for each in router nodeguard crates/blocks; do [ ! -e "$each/fuzz/fuzz_targets/$1.rs" ] || crate=$each; done
    [ -n "$crate" ] || wrong "fuzz: unknown target '$1'; ./x fuzz lists the targets"
    cd "$crate"
    # New inputs go here and not among the ones that were chosen for the repository.
    found=$target/fuzz/$1
    mkdir -p "$found"
    if at_least "$(rustc +nightly --version 2>/dev/null | cut -d ' ' -f 2)" "$wanted"; then
        exec cargo +nightly fuzz run "$1" "$found" "$root/$crate/fuzz/corpus/$1" -- -max_total_time="${2:-60}"
    fi
    say "no nightly toolchain of Rust $wanted or newer: fuzzing without the address sanitizer"
    exec cargo fuzz run --sanitizer none "$1" "$found" "$root/$crate/fuzz/corpus/$1" -- -max_total_time="${2:-60}"
}

# ---- the door ----

main() {
    command=${1-help}
    [ $# = 0 ] || shift
    caller=$PWD
    cd "$root"
    for part in conda kubernetes parts peers root qemu libvirt openstack needs scenarios tiers leftovers fresh hot_code site; do
        # shellcheck disable=SC1090 # each is checked by itself
        . "$root/tests/host/$part.sh"
    done
    [ "$command" != in-bare-root ] || { in_bare_root "$@"; return; }
    target=${CARGO_TARGET_DIR:-$root/target} cache=${XDG_CACHE_HOME:-$HOME/.cache}/gatehouse
    PATH=$target/tools/bin:$PATH
    [ "${CI-}" != true ] || export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"
    begin
    case $command in
        help | --help | -h) help ;;
        demo) demo "$@" ;;
        playground) playground "$@" ;;
        test) tier "$@" ;;
        package) packages ;;
        release) release "$@" ;;
        docs) site "$@" ;;
        bpf) bpf "$@" ;;
        hot-code) hot_code ;;
        host-root) only_download hosts ;;
        kubernetes) only_download parts kubernetes kubernetes-previous kubernetes-docker ;;
        lint) lint ;;
        advisories) advisories ;;
        bench) bench "$@" ;;
        fuzz) fuzz "$@" ;;
        # For ./x itself.
        download) download "$@" ;;
        make-host-root) host_root ;;
        make-openstack-root) openstack_root ;;
        *) wrong "unknown command '$command'" ;;
    esac
}

# On one line: a shell reads its script as it goes, and somebody may save another version of it meanwhile.
main "$@"; exit
