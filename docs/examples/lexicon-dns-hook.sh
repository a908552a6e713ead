#!/bin/sh
# A DNS-01 hook for the providers that Lexicon supports. docs/operator/router/acme.md explains the setup.
# Usage: lexicon-dns-hook.sh PROVIDER LEXICON.YML present|cleanup NAME VALUE
set -eu

# Seconds until all name servers must have the record. Keep it below acme.dns.timeout.
: "${PROPAGATION_TIMEOUT:=240}"

fail() {
    echo "$1" >&2
    exit 1
}

# The data of a name's own records of a type, without those of a CNAME's target. Further arguments are for dig.
records() {
    answer=$(dig +noall +answer +time=3 +tries=2 "$@") || return 1
    echo "$answer" | awk -v name="$1" -v type="$2" 'tolower($1) == tolower(name) && $4 == type { print $5 }'
}

# Lexicon reads its settings from a directory, so no secret is an argument.
change_record() {
    ln -s "$(realpath "$settings")" "$scratch/lexicon.yml"
    LEXICON_TLDEXTRACT_CACHE=$scratch/cache lexicon --config-dir "$scratch" --delegated "${zone%.}" \
        "$provider" "$1" "${zone%.}" TXT --name "$name" --content="$value" --output QUIET >"$scratch/log" 2>&1 ||
        # Some providers have the API key in a URL's query.
        fail "lexicon cannot $1 $name: $(tail -n 1 "$scratch/log" | sed 's/?.*//')"
}

[ $# = 5 ] || fail "usage: $0 PROVIDER LEXICON.YML present|cleanup NAME VALUE"
provider=$1 settings=$2 action=$3 name=${4%.}. value=$5
command -v lexicon >/dev/null || fail 'lexicon is missing: install dns-lexicon from PyPI'
command -v dig >/dev/null || fail 'dig is missing: install the package bind9-dnsutils'
[ -r "$settings" ] || fail "cannot read $settings: let the user $(id -un) read it"
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT

zone=$name
while :; do
    soa=$(records "$zone" SOA) || fail "cannot look up $zone: check this host's resolver"
    [ -z "$soa" ] || break
    zone=${zone#*.}
    case $zone in *.*.) ;; *) fail "$name is in no DNS zone: check the domain's delegation" ;; esac
done

case $action in
    present) change_record create ;;
    cleanup) change_record delete; exit ;;
    *) fail "unknown action $action: use present or cleanup" ;;
esac

deadline=$(($(date +%s) + PROPAGATION_TIMEOUT))
servers=$(records "$zone" NS | grep .) || fail "cannot look up the name servers of $zone: check this host's resolver"
for server in $servers; do
    until records "$name" TXT +norecurse "@$server" 2>/dev/null | grep -qxF "\"$value\""; do
        [ "$(date +%s)" -lt "$deadline" ] ||
            fail "$server lacks $name after $PROPAGATION_TIMEOUT s: check that $provider serves $zone, and that this host reaches port 53"
        sleep 2
    done
done
