# shellcheck shell=sh disable=SC2154 # scratch and the functions are those of ./x
# Reads the table of long scenarios, and keeps their results in the repository's git directory. Read by ./x.
#
# A result names a commit only if the scenario ran on exactly that commit's files. A scenario's age is the number of commits
# between its last pass and HEAD that changed the product's sources; uncommitted changes of those count as one more. A
# scenario is unproven, and so older than all others, if it has no pass, if its last run failed, or if this repository
# does not have its commit. A release needs the age 0 for every scenario.
set -eu

SCENARIOS=tests/tests/long/scenarios.txt
PLAYGROUND='dnsmasq-base:dnsmasq pebble:pebble jq:jq public-dns'
# --oldest assumes the limit of CONTRIBUTING.md for a scenario that has no recorded duration.
ASSUMED_SECONDS=1200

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

# Prints `NAME SECONDS COMMIT OUTCOME` for each scenario that a release needs: the duration and the commit of its last pass, and the outcome of its last run.
scenario_results() {
    scenario_rows | grep -v ' scheduled$' | awk -v file="$(results_file)" '
        BEGIN {
            while ((getline <file) > 0) {
                outcome[$1] = $4
                if ($4 == "passed") { seconds[$1] = $2; commit[$1] = $3 }
            }
        }
        { print $1, ($1 in commit ? seconds[$1] " " commit[$1] : $2 " -"), ($1 in outcome ? outcome[$1] : "-") }'
}

# of_product COMMAND...: runs a git command on the product's sources.
of_product() { "$@" -- . ':!docs' ':!*.md' ':!tests' ':!benches' ':!.ci' ':!.github' ':!x'; }

uncommitted_changes() { git --git-dir=.git status --porcelain "$@" 2>/dev/null; }

# scenario_ages [REVISION]: prints `NAME SECONDS COMMIT AGE` for each scenario, oldest first. AGE is a number, or the reason why
# the scenario is unproven. With a REVISION, only the commits up to it count.
scenario_ages() {
    # Three dots also count the commits that a pass had and HEAD lacks, as after a reset.
    if [ $# = 0 ]; then range=...HEAD; else range=..$1; fi
    if [ -n "$(of_product uncommitted_changes)" ]; then
        say 'no scenario has passed with the uncommitted changes, which count as one commit' >&2
        uncommitted=1
    else
        uncommitted=0
    fi
    scenario_results | while read -r scenario seconds commit outcome; do
        if [ "$outcome" = failed ]; then
            echo "1 $scenario $seconds $commit failed"
        elif [ "$commit" = - ]; then
            echo "2 $scenario $seconds $commit never-passed"
        elif age=$(of_product git rev-list --count "$commit$range" 2>/dev/null); then
            echo "3 $scenario $seconds $commit $((age + uncommitted))"
        else
            echo "2 $scenario $seconds $commit unknown-commit"
        fi
    done | sort --stable -k 1,1n -k 5,5nr | cut -d ' ' -f 2-
}

scenario_status() {
    scenario_ages | awk '
        BEGIN { row = "%-22s %8s  %-12s  %s\n"; printf row, "SCENARIO", "DURATION", "LAST PASS", "STATE" }
        {
            if ($4 == "failed") state = "its last run failed"
            else if ($4 == "never-passed") state = "no pass is recorded"
            else if ($4 == "unknown-commit") state = "this repository does not have that commit"
            else if ($4 == 0) { state = "current"; current++ }
            else state = $4 ($4 == 1 ? " commit" : " commits") " behind"
            printf row, $1, ($2 == "-" ? "-" : $2 " s"), $3, state
        }
        END { printf "\n%d of %d scenarios have passed on the current product sources.\n", current, NR }'
}

# scenarios_not_passed_since REVISION
scenarios_not_passed_since() { scenario_ages "$1" | awk '$4 != 0 { print $1 }'; }

# oldest_scenarios MINUTES: the most outdated scenarios whose durations add up to at most this time.
oldest_scenarios() {
    scenario_ages | awk -v left="$1" -v assumed="$ASSUMED_SECONDS" '
        BEGIN { left *= 60 }
        $4 != 0 {
            seconds = $2 == "-" ? assumed : $2
            if (seconds <= left) { left -= seconds; print $1 }
            else if (!skipped++) { oldest = $1; minutes = int((seconds + 59) / 60) }
        }
        END {
            if (skipped) printf "== outdated scenarios that do not fit: %d; the oldest, %s, needs %d min\n", skipped, oldest, minutes >"/dev/stderr"
        }'
}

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
    unproven=$(scenario_ages | awk '$4 != 0 { print $1 }' | paste -sd ' ')
    [ -z "$unproven" ] ||
        die "these scenarios have not passed on the current product sources: $unproven; run ./x test long --changed HEAD"
    version=$(product_version)
    grep -qxF "## $version" CHANGELOG.md || die "CHANGELOG.md has no heading '## $version': remove '(unreleased)' from it, and commit"
    [ -z "$(git tag --list "v$version")" ] || die "the tag v$version exists: raise the version in Cargo.toml"
    git tag --annotate --message "Gatehouse $version" "v$version"
    say "tagged v$version"
}
