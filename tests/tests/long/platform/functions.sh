# shellcheck shell=sh
# Used by every session.

zone=k8s.example.org

address() { ssh -G "$1" </dev/null 2>/dev/null | sed -n 's/^hostname //p'; }
hosts() { for host; do printf '{name: %s, address: %s}, ' "$host" "$(address "$host")"; done; }
# This restarts the operator's resolver, so do not call it between `start_traffic` and `no_request_failed`.
# shellcheck disable=SC2046 # one address a word
dns() { playground dns $(for host; do address "$host"; done); }
# An ordered cluster admits SSH only from its brokers, so `ssh NAME` then reaches these hosts through one.
through_broker() { printf 'Host %s\n  ProxyJump edge-1\n' "$*" >>.etc/ssh_config; }

# describe EDGE_HOST...
describe() {
    # shellcheck disable=SC2086 # one host a word
    cat >platform.yaml <<END
zone: $zone
edge: [$(hosts "$@")]
acme: {directory: "https://10.77.0.3:14000/dir", ca: pebble-server.pem, dns: {command: [./dns-hook]}}
broker: {router_ca: pebble-root.pem}
catalog:
  releases: [{kubernetes: 1.34.3, bundle: ${BUNDLE-bundle.tar}}${RELEASE-}]
  plans: [{name: single, description: One host, topology: single}${PLANS-}]
  cluster: {maintenance: {command: [touch, /run/reboot-required]}${CLUSTER-}}
pool: {hosts: [$(hosts ${POOL-host-1})]}
${MORE-}
END
    [ $# -gt 1 ] || grep -q '^backups:' platform.yaml || echo 'backups: none' >>platform.yaml
}

# update_manifest BUNDLE ITEM
update_manifest() {
    jq --arg name "$2" --arg sum "$(sha256sum "$1/$2" | cut -c 1-64)" --argjson bytes "$(wc -c <"$1/$2")" \
        '(.items[] | select(.name == $name)) |= (.sha256 = $sum | .bytes = $bytes)' "$1/bundle.json" >manifest
    mv manifest "$1/bundle.json"
}

# expect CODE TEXT COMMAND...
expect() {
    wanted=$1 text=$2 code=0
    shift 2
    echo "== $(date +%T) $*"
    "$@" >output 2>&1 || code=$?
    if [ "$code" != "$wanted" ] || ! grep -q -- "$text" output; then tail -n 40 output && false; fi
}

# Prints why the brokers have stopped or warned.
show_broker_logs() {
    sed -n 's/^edge: //p' platform.yaml | grep -o 'name: [^,]*' | while read -r _ host; do
        echo "== the broker of $host"
        ssh -n -oConnectTimeout=3 "$host" journalctl -u gatehouse-broker --no-pager 2>&1 | grep -v '"level":"INFO"' | tail -n 20
    done
}

apply() { expect 0 '^Done' provisioner platform apply --yes "$@" || { show_broker_logs && false; }; }

eventually() {
    for _ in $(seq 150); do "$@" >output 2>&1 && return; sleep 2; done
    "$@"
}

# osb METHOD PATH [CURL_ARGUMENT...]
osb() {
    [ -s netrc ] || echo "default login admin password $(provisioner platform password)" >netrc
    method=$1 path=$2
    shift 2
    curl -fsS --connect-timeout 6 --netrc-file netrc -H 'X-Broker-API-Version: 2.17' -X "$method" "$@" \
        "https://broker.$zone/v2/service_instances/$path"
}

is_done() { osb GET "$1/last_operation" | jq -en 'input | ., .state == "succeeded"'; }

# request PATH: orders or binds. `create` also waits.
request() {
    osb PUT "$1?accepts_incomplete=true" --output created \
        --json '{"service_id": "gatehouse-kubernetes", "plan_id": "'"${PLAN-single}"'", "organization_guid": "a", "space_guid": "a"}'
}

create() { request "$1" && eventually is_done "$1"; }

# Starts an S3 server with the bucket `backups` on the operator's machine, whose address is then in $s3.
start_s3() {
    s3=$(ip -4 -o address show scope global | sed 's/.* inet //; s,/.*,,; q')
    echo '{"identities": [{"name": "a", "credentials": [{"accessKey": "a", "secretKey": "s3-secret"}], "actions": ["Admin"]}]}' >s3.json
    printf '[default]\naws_access_key_id = a\naws_secret_access_key = s3-secret\n' >s3.credentials
    mkdir s3
    # shellcheck disable=SC2016 # for the inner shell
    unshare --mount sh -c 'mount --bind . /mnt && cd /mnt && mount -t tmpfs tmpfs /tmp && exec "$@"' sh "$WEED" server -ip="$s3" -dir=s3 \
        -s3 -s3.config=s3.json -volume.max=50 -master.volumeSizeLimitMB=256 >s3.log 2>&1 &
    eventually curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user a:s3-secret -X PUT "http://$s3:8333/backups"
}

leader() { provisioner platform status --json | jq -r .broker; }
is_healthy() { provisioner platform status; }

# bind_to INSTANCE BINDING: kubectl then uses that cluster.
bind_to() {
    create "$1/service_bindings/$2"
    osb GET "$1/service_bindings/$2" | jq -r .credentials.kubeconfig >kubeconfig
    expect 0 ' Ready ' kubectl get nodes
}

open_shop() {
    create shop
    SHOP=shop-apps-$(jq -r .metadata.attributes.cluster created).$zone
    bind_to shop first
    playground load host-1
    kubectl create deployment shop --image=gatehouse.test/web:1
    kubectl expose deployment shop --port=80
    kubectl create ingress shop "--rule=$SHOP/*=shop:80"
    eventually page
}

page() { curl -fsS --connect-timeout 6 --max-time 20 --output /dev/null "$@" "https://$SHOP/"; }
page_from() { page --resolve "$SHOP:443:$(address "$1")"; }

# Checks new pods in the shop's cluster.
verify_shop() { expect 0 '' provisioner fleet run shop verify; }

# Requests without retries, until `no_request_failed`.
start_traffic() {
    rm -f stop
    while [ ! -e stop ]; do
        if ${REQUEST-page} >/dev/null; then echo ok; else echo "failed: $(date)"; fi
        sleep 0.2
    done >traffic 2>&1 &
    traffic=$!
}

# no_request_failed [EXCEPTIONS]
no_request_failed() {
    touch stop && wait "$traffic"
    echo "== requests: $(grep -cx ok traffic)"
    expect 0 ok cat traffic
    grep -vx ok traffic || true
    [ "$(grep -c ^failed traffic)" -le "${1-0}" ]
}
