# shellcheck shell=sh disable=SC2034,SC2154 # functions.sh reads and sets the variables

POOL='host-1 spare'
describe edge-1 edge-2 edge-3
apply
dns edge-1 edge-2
open_shop
expect 0 'no off-site backup' provisioner platform status

# What a colleague takes along.
mkdir -m 700 old
ssh edge-1 tar -chC / etc/gatehouse etc/etcd/pki etc/kubernetes/pki/ca.crt | tar -xC old
ssh edge-1 tar -chC / etc/etcd/pki | ssh edge-2 'mkdir /root/old && tar -xC /root/old'
cp netrc old
old_token() {
    router registry token list --registry "https://$(address "$1"):8444" --ca ca.crt --token-file old/etc/gatehouse/operator.token
}
# A cluster's host admits SSH only from a broker.
old_ssh_key() {
    ssh -F /dev/null -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null -oBatchMode=yes -oProxyCommand='ssh -W %h:%p edge-1' \
        -i old/etc/gatehouse/secrets/ssh/current "$(address "$1")" echo in
}
old_password() { curl -fsS --netrc-file old/netrc -H 'X-Broker-API-Version: 2.17' --resolve "broker.k8s.example.org:443:$(address "$1")" https://broker.k8s.example.org/v2/catalog; }
old_etcd_certificate() {
    ssh edge-2 /opt/gatehouse/bin/etcdctl --endpoints https://127.0.0.1:2379 --cacert /etc/etcd/pki/ca.crt \
        --cert /root/old/etc/etcd/pki/root.crt --key /root/old/etc/etcd/pki/root.key get --keys-only /gatehouse-broker/stamp
}
cp old/etc/kubernetes/pki/ca.crt .
expect 0 '' old_token edge-1
expect 0 in old_ssh_key host-1
expect 0 plans old_password edge-1
expect 0 stamp old_etcd_certificate

# The routers' etcd user reaches only the route registry.
expect 1 'permission denied' ssh edge-1 /opt/gatehouse/bin/etcdctl --endpoints https://127.0.0.1:2379 --cacert /etc/etcd/pki/ca.crt \
    --cert /etc/gatehouse/pki/store.crt --key /etc/gatehouse/pki/store.key get /gatehouse-broker/stamp

playground kill edge-3
playground kill spare
start_traffic
expect 1 'without HOST' provisioner platform rotate --all --yes
# The rotation is killed when only one of the two etcd members has loaded the new CA.
provisioner platform rotate --all --revoke-bindings --without edge-3 --yes >rotation 2>&1 &
rotation=$!
for _ in $(seq 1200); do if grep -q 'update etcd.* ok$' rotation; then break; fi; sleep 0.1; done
kill -KILL "$rotation"
expect 1 'bindings of admin are still valid.*platform apply --without edge-3' provisioner platform status
apply --without edge-3
no_request_failed

ssh edge-1 cat /etc/kubernetes/pki/ca.crt >ca.crt
expect 60 '' curl -sS --cacert old/etc/kubernetes/pki/ca.crt "https://$(address edge-1):8444/v1/health"
expect 1 'token' old_token edge-1
expect 255 'Permission denied' old_ssh_key host-1
expect 1 'old SSH key may still be valid on spare.*apply --without edge-3' provisioner platform status
expect 22 401 old_password edge-2
expect 1 '' old_etcd_certificate
eventually sh -c 'kubectl get nodes 2>&1 | grep -q "logged in"'
rm netrc
bind_to shop second

# The host that was down accepts no old secret, before and after it is included again.
playground on edge-3
playground on spare
eventually curl -sk --output /dev/null --resolve "broker.$zone:443:$(address edge-3)" "https://broker.$zone/"
expect 22 'error: 50[234]' old_password edge-3
expect 1 'left out' provisioner platform status
start_traffic
apply
no_request_failed
dns edge-1 edge-2 edge-3
start_traffic
eventually page_from edge-3
expect 255 'Permission denied' old_ssh_key spare
expect 22 401 old_password edge-3
expect 1 'token' old_token edge-3
eventually is_healthy
if grep 'old SSH key' output; then false; fi

# A cluster's service account key.
expect 1 'first' provisioner fleet run shop certs rotate-service-account-key --finish --yes
no_request_failed
eventually sh -c 'provisioner fleet status shop && ! provisioner fleet status --json | grep -q "\"state\": \"running\""'
expect 0 'new key signs' provisioner fleet run shop certs rotate-service-account-key --yes
eventually kubectl get nodes
cp kubeconfig old
bind_to shop third
expect 0 '' provisioner fleet run shop certs rotate-service-account-key --finish --yes
eventually kubectl get nodes
expect 1 'logged in' kubectl --kubeconfig old/kubeconfig get nodes
verify_shop

# A new backup is closed to the old key, and the broker still opens the old ones.
first=$(provisioner fleet status shop --json | jq -r '.backups[-1].path')
expect 0 verified provisioner fleet run shop backup verify "$first"
osb DELETE 'shop?accepts_incomplete=true&service_id=gatehouse-kubernetes&plan_id=single'
eventually sh -c 'provisioner fleet status shop --json | jq -e ".phase == \"deleted\""'
# shellcheck disable=SC2029 # the path is known here
ssh edge-3 cat "$(provisioner fleet status shop --json | jq -r '.backups[0].path')" >final.backup
expect 1 'decrypt' provisioner platform backup verify final.backup --identity old/etc/gatehouse/secrets/backup.key

expect 0 'platform rotate passwords token' provisioner platform audit
cat output
for entry in 'account admin .* via .* 202 .*PUT /v2/service_instances/shop' 'account admin .*login failed' \
    'GET /v2/service_instances/shop/service_bindings/second$' '@.* fleet run shop certs' 'platform password admin'; do
    grep -q "$entry" output
done
