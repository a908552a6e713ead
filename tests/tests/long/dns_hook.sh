# shellcheck shell=sh
# $1: the hook. Runs in a directory, and in network, mount and PID namespaces, of its own.

NAME=_acme-challenge.k8s.example.org.
SECRET=$(head -c 32 /dev/urandom | base64)

# start_knot NAME ADDRESS ZONE_SETTINGS
start_knot() {
    mkdir "$1"
    cat >"$1/conf" <<END
server:
  rundir: $PWD/$1
  listen: $2@53
database:
  storage: $PWD/$1
key:
  - id: acme
    algorithm: hmac-sha256
    secret: $SECRET
remote:
  - id: primary
    address: 127.0.0.2
    key: acme
acl:
  - id: acme
    key: acme
    action: [update, transfer]
zone:
  - domain: k8s.example.org
    storage: $PWD/$1
    $3
END
    [ "$1" = secondary ] || cp zone "$1/k8s.example.org.zone"
    knotd -c "$1/conf" &
    until dig +short +time=1 +tries=1 k8s.example.org SOA "@$2" | grep -q hostmaster; do sleep 0.2; done
}

# As the router runs it: not as root, and without a home directory.
hook() { HOME=/nonexistent setpriv --reuid=nobody --regid=nogroup --clear-groups ./hook ddns "$PWD/credentials" "$@"; }
credentials() { printf 'ddns:\n  auth_token: "hmac-sha256:acme:%s"\n  ddns_server: 127.0.0.2\n' "$1" >credentials; }
values() { dig +short "$NAME" TXT @127.0.0.2 | sort | tr -d '\n'; }
refused() {
    message=$1
    shift
    if "$@" >output 2>&1; then return 1; fi
    cat output
    tail -n 1 output | grep -q "$message"
}

umask 022
chmod 755 .
install "$1" hook
ip link set lo up
echo 'nameserver 127.0.0.2' >resolv.conf
mount --bind resolv.conf /etc/resolv.conf
# The zone is below a registered domain, and its wildcard leads to a name that has an SOA record.
cat >zone <<'END'
@ 60 SOA ns1 hostmaster 1 3600 3600 86400 60
@ 60 NS ns1
@ 60 NS ns2
ns1 60 A 127.0.0.2
ns2 60 A 127.0.0.3
* 60 CNAME @
END
start_knot primary 127.0.0.2 'acl: acme'
start_knot secondary 127.0.0.3 'master: primary'
credentials "$SECRET"

# The secondary gets no NOTIFY, so it has a record only after a refresh.
export PROPAGATION_TIMEOUT=1
refused 'ns2.k8s.example.org. lacks' hook present "$NAME" first
PROPAGATION_TIMEOUT=120
hook present "$NAME" -second &
waiting=$!
until [ "$(values)" = '"-second""first"' ]; do sleep 0.2; done
kill -0 $waiting
knotc -c secondary/conf zone-refresh
wait $waiting

hook cleanup "$NAME" -second
hook cleanup "$NAME" -second
[ "$(values)" = '"first"' ]

refused 'in no DNS zone' hook present _acme-challenge.example.com. value
credentials d3Jvbmc=
refused 'lexicon cannot create' hook present "$NAME" third
if grep d3Jvbmc output; then exit 1; fi
[ "$(values)" = '"first"' ]
