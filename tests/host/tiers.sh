# shellcheck shell=sh disable=SC2154 # root, target, scratch and the functions are those of ./x
# `./x test`: which tests each tier and subject has, and what it needs (needs.sh). Read by ./x.
# .config/nextest.toml says how tests share the machine.
set -eu

SUBJECTS='router registry guard provisioner broker clusters harness docs'
CLUSTER='edge hosts parts kubernetes'
WIREGUARD=wireguard-go:wireguard-go

tier() {
    [ "${1-}" != fresh ] || { shift; fresh "$@"; return; }
    [ "${1-}" != osb ] || { shift; osb "$@"; return; }
    which='' names='' repeat='' selection='' list='' optimized='' prepare_only=''
    while [ $# -gt 0 ]; do
        case $1 in
            --repeat)
                case ${2-} in '' | 0* | *[!0-9]*) wrong "test: $1 needs a positive number, not '${2-}'" ;; esac
                repeat=--stress-count=$2 && shift ;;
            --unproven | --status)
                [ -z "$selection" ] || wrong "test: $1 cannot be combined with $selection"
                selection=$1 ;;
            --list) list=yes ;;
            --release) optimized=yes ;;
            --prepare) prepare_only=yes ;;
            --help | -h) help && exit ;;
            -*) wrong "test: unknown option $1" ;;
            *[!A-Za-z0-9_:]*) wrong "test: '$1' is not part of a test's name; filters are plain text" ;;
            *) if [ -z "$which" ]; then which=$1; else names="$names $1"; fi ;;
        esac
        shift
    done
    [ -z "$selection" ] || [ "$which$names" = long ] || wrong "test: $selection works only with the long tier, without names"
    [ "$selection" != --status ] || [ -z "$repeat$list$optimized$prepare_only" ] || wrong 'test: --status takes no other option'
    [ -z "$optimized" ] || [ "$which" = long ] || wrong 'test: --release works only with the long tier'
    [ -z "$prepare_only" ] || [ "${which:-long}" = long ] || wrong 'test: --prepare works only with the default and long tiers'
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
    [ -z "$prepare_only" ] || { prepare "nextest $all" --bins --examples --tests; return; }
    prepare "rustfmt nextest $all" --bins --examples --tests
    run_tests 'all()' --no-fail-fast
    stage 'doc tests' cargo test --locked --quiet --doc
}

# subject NAME: sets its needs, the crates whose unit tests belong to it, and the binaries that its end-to-end tests start.
subject() {
    case $1 in
        router) needs='edge guard postgres sshd haproxy:haproxy keepalived:keepalived ngtcp2-client:gtlsclient pebble:pebble' crates=router binaries='router nodeguard' ;;
        registry) needs='edge etcd hosts parts pebble:pebble' crates='store listener registry registry-client registrar' binaries=router ;;
        guard) needs=guard crates='btf nodeguard' binaries=nodeguard ;;
        provisioner) needs='edge etcd hosts parts kubernetes e2fsprogs:mkfs.ext4 btrfs-progs:btrfs zstd:zstd python3:python3' crates='deletion blocks sandbox agent provisioner' binaries='router nodeguard provisioner provisioner-agent' ;;
        broker) needs='edge etcd glewlwyd sshd python3-openstacksdk:/usr/bin/openstack-inventory' crates='tenant-api broker kubeconfig client' binaries='provisioner provisioner-agent gatehouse' ;;
        clusters) needs="$CLUSTER dnsmasq-base:dnsmasq" crates='' binaries='router nodeguard provisioner provisioner-agent' ;;
        harness) needs='edge etcd hosts parts' crates=tests binaries=router ;;
        docs) needs='edge guard python3:python3 git:git' crates='' binaries='router nodeguard provisioner provisioner-agent gatehouse' ;;
        fast) needs='openssl:openssl openssh-client:ssh-keygen' crates='config terminal daemon deletion btf blocks tenant-api kubeconfig certificates store listener sandbox registry-client registry registrar router nodeguard broker agent provisioner' binaries='' ;;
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
    known=$(scenario_names)
    case $selection in
        --status) scenario_status && exit ;;
        --unproven)
            names=$(unproven_scenarios)
            [ -n "$names" ] || { say 'every scenario that a release needs is proven' >&2 && exit; } ;;
    esac
    choose
    tested_commit=$(commit_under_test)
    prepare "nextest $(scenario_needs $names)" --bins --examples --test long
    [ -z "$optimized" ] || use_release_build
    [ -z "$prepare_only" ] || return 0
    # An edit during the build may be part of the binaries.
    [ "$(commit_under_test)" = "$tested_commit" ] || tested_commit=
    # These two are not modules of the binary `long`.
    tests=$(printf '%s\n' $names | grep -vx -e bpf -e benches) || :
    [ -z "$tests" ] || stage tests run_scenario_modules $tests
    for scenario in $names; do
        case $scenario in bpf | benches) stage "$scenario" run_scenario_function "$scenario" ;; esac
    done
}

# run_scenario_modules NAME...
run_scenario_modules() {
    # nextest leaves its exit code in $status, and the path of its report in $report.
    nextest "$(modules long "$@")" --no-fail-fast --test long || :
    [ ! -e "$report" ] || scenario_outcomes "$@" <"$report" | record_outcomes "$tested_commit"
    return "$status"
}

# run_scenario_function NAME
run_scenario_function() {
    scenario_began=$(date +%s) outcome=passed
    ("$1_scenario") || outcome=failed
    [ "$(commit_under_test)" = "$tested_commit" ] || tested_commit=
    echo "$1 $(($(date +%s) - scenario_began)) $outcome" | record_outcomes "$tested_commit"
    [ "$outcome" = passed ]
}

benches_scenario() {
    clippy --package gatehouse-bench-rival --all-targets || return
    nextest 'all()' --no-fail-fast --package gatehouse-benches --package gatehouse-bench-nodeguard --package gatehouse-bench-rival || return
    # These three run one round with the debug binaries. With `--workspace`, they share their dependencies with the tests.
    export GATEHOUSE_PEERS="$target/peers"
    nextest 'package(gatehouse-bench-visitor) + package(gatehouse-bench-path) + package(gatehouse-bench-control)' --no-fail-fast \
        --workspace --exclude gatehouse-benches --exclude gatehouse-bench-rival --bin gatehouse-bench-visitor --test one_round
}

# Other tools make another BPF object from the same sources. The guard's tests then have to pass with it.
bpf_scenario() {
    rebuild_bpf || return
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
            debian_kernel) all="$all qemu-bookworm postgres $WIREGUARD" ;;
            tutorial_in_qemu) all="$all qemu-trixie $PLAYGROUND" ;;
            libvirt) all="$all libvirt pebble:pebble" ;;
            upgrade | mishaps) all="$all kubernetes-previous" ;;
        esac
    done
    prepare "rustfmt nextest $all" --bins --examples --test drills
    # Their times are those of what people get.
    use_release_build
    run_tests "$(modules drills $names)" --no-fail-fast --test drills
}

use_release_build() {
    stage 'build for release' build_shipped
    programs=$target/release
}

# Checks $names against $known. Without names, all are chosen, and a name such as `day` stands for each `day::PART`.
# Prints them and exits if --list was given.
# shellcheck disable=SC2086 # lists of words
choose() {
    case $names in '' | ' all') names=$known ;; esac
    chosen=
    for name in $names; do
        chosen="$chosen $(printf '%s\n' $known | grep -e "^$name\$" -e "^$name::")" ||
            wrong "test $which: unknown name '$name'. Choose from: $(printf '%s ' $known)"
    done
    names=$(printf '%s\n' $chosen | awk '!seen[$0]++')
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
# so each core gets three slots. One more keeps the cores busy while clusters wait. The double spawn starts nextest once more per
# test, only so that Ctrl-Z cannot race with a test's start.
nextest() {
    programs=${programs-$target/debug} report=$root/target/nextest/default/junit.xml status=0
    rm -f "$report"
    env NEXTEST_DOUBLE_SPAWN=0 PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED-1}" NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS-$((3 * $(nproc) + 1))}" \
        GATEHOUSE_ROUTER="$programs/router" GATEHOUSE_NODEGUARD="$programs/nodeguard" \
        GATEHOUSE_PROVISIONER="$programs/provisioner" GATEHOUSE_NODEGUARD_NEXT="$target/other/debug/nodeguard" \
        GATEHOUSE_PROVISIONER_AGENT="$programs/provisioner-agent" GATEHOUSE_SCHEMATHESIS="$target/tools/schemathesis/bin/schemathesis" \
        GATEHOUSE_LAST_RELEASE="$cache/release-$(last_release)" \
        GATEHOUSE_MAY_UNSHARE="$(unshare --net ip link set lo up 2>/dev/null && echo yes)" \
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
