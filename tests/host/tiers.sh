# shellcheck shell=sh disable=SC2154 # root, target, scratch and the functions are those of ./x
# `./x test`: which tests each tier and subject has, and what it needs (needs.sh). Read by ./x.
# .config/nextest.toml says how tests share the machine.
set -eu

SUBJECTS='router registry guard provisioner broker clusters harness docs'
SCENARIOS=tests/tests/long/scenarios.txt
CLUSTER='edge hosts parts kubernetes'
WIREGUARD=wireguard-go:wireguard-go
PLAYGROUND='dnsmasq-base:dnsmasq pebble:pebble jq:jq'

tier() {
    [ "${1-}" != fresh ] || { shift; fresh "$@"; return; }
    [ "${1-}" != osb ] || { shift; osb "$@"; return; }
    which='' names='' repeat='' since='' list='' optimized=''
    while [ $# -gt 0 ]; do
        case $1 in
            --repeat | --changed) [ -n "${2-}" ] || wrong "test: $1 needs a value" ;;
        esac
        case $1 in
            --repeat)
                case $2 in 0* | *[!0-9]*) wrong "test: --repeat needs a positive number, not '$2'" ;; esac
                repeat=--stress-count=$2 && shift ;;
            --changed) since=$2 && shift ;;
            --list) list=yes ;;
            --release) optimized=yes ;;
            --help | -h) help && exit ;;
            -*) wrong "test: unknown option $1" ;;
            *[!A-Za-z0-9_:]*) wrong "test: '$1' is not part of a test's name; filters are plain text" ;;
            *) if [ -z "$which" ]; then which=$1; else names="$names $1"; fi ;;
        esac
        shift
    done
    [ -z "$since" ] || [ "$which$names" = long ] || wrong 'test: --changed works only with the long tier, without names'
    [ -z "$optimized" ] || [ "$which" = long ] || wrong 'test: --release works only with the long tier'
    case $which in
        long) long_tier ;;
        drills) drills_tier ;;
        *)
            [ -z "$list" ] || wrong 'test: --list works only with long and drills'
            if [ -z "$which" ]; then default_tier; else one_subject; fi ;;
    esac
    finish
}

# Not a scenario: the specification's file is not part of this repository.
osb() {
    document=$(cd "$caller" && realpath -e -- "${1-}") || wrong "test osb: name the specification's openapi.yaml"
    require_root
    prepare 'iproute2:ip schemathesis' --bins --example simulated-broker --test broker
    # The test has a /tmp of its own.
    cp "$document" "$target/osb.yaml"
    stage schemathesis env CARGO_PKG_NAME=gatehouse-tests "$root/tests/host/isolated.sh" \
        "$target/debug/osb-check" "$target/tools/schemathesis/bin/schemathesis" "$target/osb.yaml"
    finish
}

default_tier() {
    require_root
    all=
    for each in $SUBJECTS; do subject "$each" && all="$all $needs"; done
    prepare "rustfmt nextest $all" --all-targets
    run_tests 'not binary_id(=gatehouse-tests::long) and not binary_id(=gatehouse-tests::drills)' --no-fail-fast
    stage 'doc tests' cargo test --locked --quiet --doc
}

# subject NAME: sets its needs, the crates whose unit tests belong to it, and the binaries that its end-to-end tests start.
subject() {
    case $1 in
        router) needs='edge guard postgres sshd haproxy:haproxy keepalived:keepalived ngtcp2-client:gtlsclient pebble:pebble' crates=router binaries='router nodeguard' ;;
        registry) needs='edge etcd hosts parts pebble:pebble' crates='store listener registry registry-client registrar' binaries=router ;;
        guard) needs=guard crates=nodeguard binaries=nodeguard ;;
        provisioner) needs='edge etcd hosts parts docker-registry:docker-registry' crates='sandbox agent provisioner' binaries='router nodeguard provisioner provisioner-agent' ;;
        broker) needs='edge etcd glewlwyd' crates='broker client' binaries='provisioner provisioner-agent gatehouse' ;;
        clusters) needs="$CLUSTER dnsmasq-base:dnsmasq" crates='' binaries='router nodeguard provisioner provisioner-agent' ;;
        harness) needs='edge etcd hosts parts' crates=tests binaries=router ;;
        docs) needs='edge guard python3:python3 git:git' crates='' binaries='router nodeguard provisioner gatehouse' ;;
        fast) needs=openssl:openssl crates='config terminal daemon certificates store listener sandbox registry-client registry registrar router nodeguard broker agent provisioner' binaries='' ;;
        *) wrong "test: unknown subject '$1'. Choose one of: $SUBJECTS fast long drills fresh" ;;
    esac
}

# shellcheck disable=SC2046,SC2086 # lists of words
one_subject() {
    subject "$which"
    filter='none()' targets=
    [ "$which" = fast ] || { require_root; filter="binary_id(=gatehouse-tests::$which)" targets="--test $which"; }
    case $which in
        broker) examples='--example simulated-broker' ;;
        router | registry) examples='--example dynamic-router' ;;
    esac
    for crate in $crates; do
        # The crate tests has the subjects' own binaries too, and helper binaries with unit tests.
        if [ "$crate" = tests ]; then
            filter="$filter + (package(gatehouse-tests) - kind(test))" targets="$targets --bin flanneld --bin ingress --bin stage"
            continue
        fi
        [ -d "$crate" ] || crate=crates/$crate
        filter="$filter + package(=$(sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q;}' "$crate/Cargo.toml"))"
        for file in "$crate"/tests/*.rs; do
            [ ! -e "$file" ] || targets="$targets --test $(basename "$file" .rs)"
        done
    done
    prepare "rustfmt nextest $needs" $targets ${examples-} $(for binary in $binaries; do echo --bin "$binary"; done)
    run_tests "$filter" --fail-fast ${crates:+--lib} $targets $names
}

# shellcheck disable=SC2046,SC2086 # lists of words
long_tier() {
    known=$(awk '/^[a-z]/ { print $1 }' "$SCENARIOS")
    if [ -n "$since" ]; then
        git rev-parse --quiet --verify "$since^{commit}" >/dev/null || wrong "test long: unknown git revision '$since'"
        names=$(changed_scenarios)
        [ -n "$names" ] || { say "no long scenario covers what changed since $since" >&2 && exit; }
    fi
    choose
    all=
    for name in $names; do
        case $name in
            changes) all="$all $CLUSTER kubernetes-previous" ;;
            volumes) all="$all $CLUSTER seaweedfs" ;;
            gateway) all="$all $CLUSTER gateway" ;;
            snapshots) all="$all $CLUSTER postgres" ;;
            database) all="$all $CLUSTER kubernetes-previous postgres" ;;
            day) all="$all $CLUSTER gateway kubernetes-previous postgres pebble:pebble chromium:chromium" ;;
            load_balancers) all="$all $CLUSTER postgres pebble:pebble" ;;
            day::short) all="$all $CLUSTER kubernetes-previous postgres pebble:pebble" ;;
            self_service) all="$all $CLUSTER pebble:pebble glewlwyd" ;;
            console) all="$all $CLUSTER glewlwyd axe chromium:chromium" ;;
            tenant_pages) all="$all $CLUSTER pebble:pebble jq:jq apache2-utils:htpasswd" ;;
            broker_volumes) all="$all $CLUSTER postgres seaweedfs" ;;
            takeover) all="$all $CLUSTER first-release" ;;
            grows | isolation) all="$all $CLUSTER $WIREGUARD" ;;
            migrations) all="$all $CLUSTER $WIREGUARD unisolated-release" ;;
            docker) all="$all edge hosts parts kubernetes-docker" ;;
            private_site) all="$all $CLUSTER docker-registry:docker-registry dnsmasq-base:dnsmasq" ;;
            platform) all="$all $CLUSTER $PLAYGROUND platform-release seaweedfs" ;;
            tutorial | playground) all="$all $CLUSTER $PLAYGROUND" ;;
            official) all="$all $CLUSTER docker-registry:docker-registry" ;;
            floods) all="$all guard second-guard" ;;
            nft_floods | mutants) all="$all guard" ;;
            boots) all="$all guard hosts" ;;
            broker_kills) all="$all edge" ;;
            pressure) all="$all edge guard pebble:pebble" ;;
            mixes) all="$all edge guard postgres sshd haproxy:haproxy" ;;
            simulation) all="$all iproute2:ip" ;;
            registry_drills) all="$all edge etcd nftables:nft" ;;
            storm) all="$all edge etcd" ;;
            schemathesis) all="$all edge schemathesis" ;;
            packages) all="$all $CLUSTER second-guard debs" ;;
            bpf) all="$all guard bpf" ;;
            dns_hook) all="$all iproute2:ip knot:knotd lexicon:lexicon bind9-dnsutils:dig python3-dnspython:/usr/lib/python3/dist-packages/dns/update.py" ;;
            checkov) all="$all iproute2:ip checkov" ;;
            postgres) all="$all edge postgres" ;;
            chromium) all="$all edge guard chromium:chromium" ;;
            status_page | fleet_page) all="$all iproute2:ip chromium:chromium" ;;
            monitoring) all="$all iproute2:ip promtool" ;;
            benches) all="$all benches" ;;
            *) all="$all $CLUSTER" ;;
        esac
    done
    prepare "rustfmt nextest $all" --bins --examples --test long
    [ -z "$optimized" ] || use_release_build
    # These two are no modules of the binary `long`.
    tests=$(printf '%s\n' $names | grep -vx -e bpf -e benches) || :
    [ -z "$tests" ] || run_tests "$(modules long $tests)" --no-fail-fast --test long
    for name in $names; do
        case $name in
            bpf) bpf_scenario ;;
            benches) run_tests 'all()' --no-fail-fast --package gatehouse-benches --package gatehouse-bench-nodeguard --package gatehouse-bench-rival ;;
        esac
    done
}

# The scenarios whose own module or listed paths differ from $since.
changed_scenarios() (
    # The patterns are git's to expand: it knows deleted files.
    set -f
    for name in $known; do
        # shellcheck disable=SC2046 # one pattern a word
        set -- "tests/tests/long/$name.rs" \
            $(awk -v name="$name" '/^[a-z]/ { ours = $1 == name; $1 = "" } ours && !/^#/' "$SCENARIOS")
        [ -z "$(git diff --name-only "$since" -- "$@" && git ls-files --others --exclude-standard -- "$@")" ] || echo "$name"
    done
)

# Other tools make another BPF object from the same sources. The guard's tests then have to pass with it.
bpf_scenario() {
    stage 'BPF object from its sources' rebuild_bpf
    if cmp -s "$target/rebuilt.bpf.o" ebpf/nodeguard.bpf.o; then return; fi
    export NODEGUARD_BPF_OBJECT="$target/rebuilt.bpf.o"
    which=guard names=
    one_subject
}

# shellcheck disable=SC2086 # lists of words
drills_tier() {
    known=$(grep -l '^#\[test\]' tests/tests/drills/*.rs | sed 's|.*/||; s/\.rs$//')
    choose
    all=$CLUSTER
    for name in $names; do
        case $name in
            debian_kernel) all="$all qemu postgres $WIREGUARD" ;;
            libvirt) all="$all libvirt" ;;
            kubeadm) all="$all kubernetes-docker" ;;
            upgrade | mishaps) all="$all kubernetes-previous" ;;
        esac
    done
    prepare "rustfmt nextest $all" --bins --examples --test long --test drills
    # Their times are those of what people get.
    use_release_build
    [ "$names" = "$known" ] || { run_tests "$(modules drills $names)" --no-fail-fast --test drills; return; }
    collect_results
    run_tests "$(modules long changes) + $(modules drills $names)" --no-fail-fast --test long --test drills
    stage page provisioner_page
}

use_release_build() {
    stage 'build for release' build_shipped
    programs=$target/release
}

# Checks $names against $known; without names, all are chosen. Prints them and exits if --list was given.
# shellcheck disable=SC2086 # lists of words
choose() {
    case $names in '' | ' all') names=$known ;; esac
    for name in $names; do
        printf '%s\n' $known | grep -qx "${name%::short}" || wrong "test $which: unknown name '$name'. Choose from: $(printf '%s ' $known)"
    done
    [ -z "$list" ] || { printf '%s\n' $names && exit; }
    require_root
}

# modules BINARY MODULE...: a filter for nextest.
modules() (
    binary=$1 IFS='|'
    shift
    echo "(binary_id(=gatehouse-tests::$binary) & test(/^($*)::/))"
)

# run_tests FILTER NEXTEST_ARGUMENT...
run_tests() { stage tests nextest "$@"; }

# Property tests try the same inputs each time, unless PROPTEST_RNG_SEED says others. Most tests wait for most of their time,
# so each core gets three slots. One more keeps the cores busy while clusters wait.
nextest() {
    programs=${programs-$target/debug} report=$root/target/nextest/default/junit.xml status=0
    rm -f "$report"
    env PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED-1}" NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS-$((3 * $(nproc) + 1))}" \
        GATEHOUSE_ROUTER="$programs/router" GATEHOUSE_NODEGUARD="$programs/nodeguard" \
        GATEHOUSE_PROVISIONER="$programs/provisioner" GATEHOUSE_NODEGUARD_NEXT="$target/other/debug/nodeguard" \
        GATEHOUSE_PROVISIONER_AGENT="$programs/provisioner-agent" GATEHOUSE_SCHEMATHESIS="$target/tools/schemathesis/bin/schemathesis" \
        GATEHOUSE_FIRST_RELEASE="$(first_release)" GATEHOUSE_UNISOLATED_RELEASE="$cache/release-$UNISOLATED_RELEASE" \
        GATEHOUSE_PLATFORM_RELEASE="$cache/release-$PLATFORM_RELEASE" \
        GATEHOUSE_CHECKOV="$target/tools/checkov/bin/checkov" GATEHOUSE_PROMTOOL="$target/promtool" \
        "$target/tools/bin/cargo-nextest" nextest run --locked ${repeat:+"$repeat"} \
        --config "target.'cfg(all())'.runner = ['$root/tests/host/isolated.sh']" --filterset "$@" || status=$?
    [ ! -e "$report" ] || cat "$report" >>"$scratch/junit"
    return "$status"
}

# Reads JUnit reports.
slowest() {
    printf '\n  slowest tests\n'
    sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([^"]*\)".*/\3 \2 \1/p' |
        LC_ALL=C sort -rn | awk 'NR <= 10 { printf "  %7.1f s  %s %s\n", $1, $2, $3 }'
}
