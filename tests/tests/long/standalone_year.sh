# shellcheck shell=sh disable=SC2029,SC2034,SC2087,SC2154 # functions.sh and clock.sh share the variables, which expand on this side of ssh
# The manual setup with three masters and Linkerd. The clock runs from 360 days ago until 40 days ahead, and meanwhile nothing here
# changes a host.

MASTERS='master-1 m2 m3' WORKERS='worker-1 worker-2'
HOSTS="edge $MASTERS $WORKERS" SHOP=shop-apps-demo.$zone

install_clock
set_clock 360
ssh edge 'install -D /dev/stdin /opt/gatehouse/router && ln -sf /opt/gatehouse/router /usr/local/bin' <dynamic/router
ssh edge 'cat >/etc/gatehouse/router.yaml' <<END
certificates: {directory: certs}
routes: []
tcp: {pool: 20000-20099}
registry:
  api: {addresses: ["$(address edge):8444"], certificate: registry.crt, key: registry.key, operators: operators.tokens}
END
ssh edge "router init '*.$zone' --config /etc/gatehouse/router.yaml && systemctl daemon-reload && systemctl enable --now gatehouse-router"
scp edge:/etc/gatehouse/authority.crt ca.crt
scp edge:/etc/gatehouse/me.token operator.token
GATEHOUSE_REGISTRY=https://$(address edge):8444
export GATEHOUSE_REGISTRY GATEHOUSE_CA=ca.crt GATEHOUSE_TOKEN_FILE=operator.token CURL_CA_BUNDLE=ca.crt
ln -sf "$PWD/dynamic/router" .bin
dns edge

# shellcheck disable=SC2046 # one argument a word
provisioner init demo --zone "$zone" --router "$(address edge)" \
    $(for host in $MASTERS; do echo --master "$(address "$host")"; done; for host in $WORKERS; do echo --worker "$(address "$host")"; done)
cat >>cluster.yaml <<END
registry: {addresses: ["$GATEHOUSE_REGISTRY"], ca: ca.crt, credentials: {token: operator.token}}
addons: {linkerd: true}
END
expect 0 '^Done' provisioner apply --yes

admin() { ssh master-1 /opt/gatehouse/bin/kubectl --kubeconfig /etc/kubernetes/admin.conf "$@"; }

# publish NAME
publish() {
    admin create deployment "$1" --image=gatehouse.test/web:1
    admin expose deployment "$1" --port=80
    admin create ingress "$1" "'--rule=$1-apps-demo.$zone/*=$1:80'"
    eventually curl -fsS --max-time 20 "https://$1-apps-demo.$zone/"
}

# shellcheck disable=SC2086 # one host a word
playground load $WORKERS
publish shop

show_logs() {
    for host in $MASTERS $WORKERS; do
        echo "== $host"
        ssh "$host" journalctl --no-pager -o cat -u "'gatehouse-renew*'" | grep '^[{p]' | tail -n 25
    done
}

# expire_late COUNT: whether the JSON on standard input has that many expiries or more, all over 90 days away.
expire_late() {
    jq -en --argjson count "$1" --argjson now "$(date +%s)" '[input | .. | .expires? | numbers | (. - $now) / 86400 | floor] | tojson, (length >= $count and min > 90)'
}

# Whether everything that expires outlasts the next step.
is_renewed() {
    serves_current "$(address edge):443" "$SHOP" && serves_current "$(address edge):8444" edge || return
    router registry token list --json | expire_late 8 || return
    provisioner certs status --json | expire_late 50 || return
    admin get secret -n linkerd linkerd-identity-issuer -o json | jq -r '.data["crt.pem"] | @base64d' | outlasts_step || return
    for host in $MASTERS $WORKERS; do ssh "$host" '! ls /var/lib/gatehouse-renewal/*' || return; done
}

webhook() { admin get secret -n linkerd linkerd-proxy-injector-k8s-tls -o json | jq -r '.data["tls.crt"]'; }

first_webhook=$(webhook)
for days in $(seq 320 -40 -40); do
    set_clock "$days"
    eventually is_renewed || { show_logs && false; }
    eventually page
    eventually curl -fsS --max-time 20 "https://api-demo.$zone/readyz"
done
show_logs

echo '== each master was ready again before the next one restarted'
for host in $MASTERS; do
    ssh "$host" journalctl --no-pager -o short-unix -u gatehouse-renew | grep 'renewed a certificate' | grep -v '/etcd/\|admin.crt' |
        sed -n '1p; $p' | cut -d . -f 1 | xargs
done | sort -n | awk '{ print } NF != 2 || $1 <= end { exit 1 } { end = $2 }'

[ "$(webhook)" != "$first_webhook" ]
expect 0 'Nothing to do' provisioner plan
# This needs every component to work with its new certificate: the first ones expired 35 days ago.
publish blog
admin logs deployment/blog
for host in $MASTERS; do ssh "$host" systemctl start gatehouse-backup gatehouse-backup-copy; done
eventually provisioner status
