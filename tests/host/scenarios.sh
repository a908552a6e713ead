# shellcheck shell=sh disable=SC2154 # scratch and the functions are those of ./x
# Reads the table of long scenarios, and keeps their results in the repository's git directory. Read by ./x.
#
# A result names a commit only if the scenario ran on exactly that commit's files. A scenario is proven if its last run passed, on
# a commit whose product sources are those of the work tree. A release needs every scenario proven, except the scheduled ones.
set -eu

SCENARIOS=tests/tests/long/scenarios.txt
PLAYGROUND='dnsmasq-base:dnsmasq pebble:pebble jq:jq public-dns'

scenario_rows() { grep '^[a-z]' "$SCENARIOS"; }
scenario_names() { scenario_rows | cut -d ' ' -f 1; }

# scenario_needs NAME...
scenario_needs() {
    scenario_rows | while read -r scenario _ listed; do
        printf '%s\n' "$@" | grep -qxF "$scenario" || continue
        for need in $listed; do
            case $need in
                cluster) echo "$CLUSTER" ;;
                playground) echo "$CLUSTER $PLAYGROUND" ;;
                wireguard) echo "$WIREGUARD" ;;
                scheduled) ;;
                *) echo "$need" ;;
            esac
        done
    done
}

results_file() { git rev-parse --git-path scenario-results 2>/dev/null || echo /dev/null; }

# of_product COMMAND...: runs a git command on the product's sources.
of_product() { "$@" -- . ':!docs' ':!*.md' ':!tests' ':!benches' ':!.ci' ':!.github' ':!x'; }

uncommitted_changes() { git --git-dir=.git status --porcelain "$@" 2>/dev/null; }

# Prints `NAME SECONDS STATE` for each scenario that a release needs.
scenario_states() {
    is_edited=$(of_product uncommitted_changes) || :
    scenario_rows | grep -v ' scheduled$' | while read -r scenario seconds _; do
        # shellcheck disable=SC2046 # the fields of its last result
        set -- $(grep -s "^$scenario " "$(results_file)" | tail -n 1)
        state=${4-untried}
        if [ "$state" = passed ]; then
            seconds=$2 state=outdated
            if [ -z "$is_edited" ] && of_product git diff --quiet "$3" HEAD 2>/dev/null; then state=proven; fi
        fi
        echo "$scenario $seconds $state"
    done
}

scenario_status() {
    scenario_states | awk '
        BEGIN { row = "%-28s %7s  %s\n"; printf row, "SCENARIO", "SECONDS", "STATE" }
        { printf row, $1, $2, $3; proven += $3 == "proven" }
        END { printf "\n%d of %d scenarios have passed on the current product sources.\n", proven, NR }'
}

unproven_scenarios() { scenario_states | awk '$3 != "proven" { print $1 }'; }

# Prints the commit that a run would prove, or nothing if the files or the bundle under test are not that commit's.
commit_under_test() {
    [ -z "${GATEHOUSE_TEST_BUNDLE-}" ] || return 0
    changes=$(uncommitted_changes .) || return 0
    [ -n "$changes" ] || git rev-parse --short=12 HEAD
}

# scenario_outcomes NAME...: reads a JUnit report, and prints `NAME SECONDS passed|failed` for each scenario that ran.
scenario_outcomes() {
    awk -v names="$*" '
        function attribute(key) {
            match($0, " " key "=\"[^\"]*")
            return substr($0, RSTART + length(key) + 3, RLENGTH - length(key) - 3)
        }
        BEGIN { count = split(names, scenarios) }
        /^ *<testcase / {
            test = attribute("name"); scenario = ""
            for (i = 1; i <= count; i++) if (index(test, scenarios[i] "::") == 1) scenario = scenarios[i]
            # With --repeat, the first run gives the duration.
            if (!runs[test]++) seconds[scenario] += attribute("time")
        }
        /^ *<(failure|error)[ >\/]/ { failed[scenario] = 1 }
        END {
            for (scenario in seconds) if (scenario != "")
                printf "%s %d %s\n", scenario, seconds[scenario] + 0.999, (scenario in failed ? "failed" : "passed")
        }'
}

# record_outcomes COMMIT: reads the lines of scenario_outcomes.
record_outcomes() {
    [ -n "$1" ] || say 'the results are not recorded, because this run tested uncommitted files or another bundle'
    while read -r scenario seconds outcome; do
        [ -z "$1" ] || echo "$scenario $seconds $1 $outcome" >>"$(results_file)"
    done
}

# Tags HEAD with the version of Cargo.toml.
release() {
    [ $# = 0 ] || wrong 'release takes no argument'
    [ -z "$(uncommitted_changes .)" ] || die 'the work tree has uncommitted changes: commit them first'
    unproven=$(unproven_scenarios | paste -sd ' ')
    [ -z "$unproven" ] ||
        die "these scenarios have not passed on the current product sources: $unproven; run ./x test long --unproven"
    version=$(product_version)
    grep -qxF "## $version" CHANGELOG.md || die "CHANGELOG.md has no heading '## $version': remove '(unreleased)' from it, and commit"
    [ -z "$(git tag --list "v$version")" ] || die "the tag v$version exists: raise the version in Cargo.toml"
    git tag --annotate --message "Gatehouse $version" "v$version"
    say "tagged v$version"
}
