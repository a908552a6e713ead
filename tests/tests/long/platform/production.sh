# shellcheck shell=sh disable=SC2034,SC2154 # functions.sh reads and sets the variables
# The advice of production.md that the other sessions do not follow.

zone=tenants.example
POOL='host-1 p2 p3 p4 p5 p6'
describe edge-1
apply
dns edge-1
open_shop
start_traffic
sed 's/^zone:.*/zone: other.example/' platform.yaml >moved.yaml
expect 1 'cannot be changed' provisioner platform apply --yes --file moved.yaml

start_s3
PLANS=', {name: large, description: Three masters, topology: clustered, masters: 3, workers: 2}'
CLUSTER=", volume_backups: {s3: {url: 'http://$s3:8333/backups', credentials: s3.credentials}}"
describe edge-1
apply
kubectl apply -f - <<END
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 200Mi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: data}, spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
  containers: [{name: web, image: "gatehouse.test/web:1", volumeMounts: [{name: data, mountPath: /data}]}]}}
END
kubectl wait --for=condition=Ready --timeout=3m pod/data
kubectl exec data -- dd if=/dev/urandom of=/data/random bs=1M count=40
expect 0 '' provisioner fleet run shop backup create --output /var/lib/gatehouse/backups/manual.backup
[ "$(du -sm s3 | cut -f 1)" -ge 40 ]
[ "$(ssh edge-1 du -sm /var/lib/gatehouse/backups | cut -f 1)" -lt 20 ]
no_request_failed

# Maintenance does not interrupt the API of a cluster with three masters.
PLAN=large
request large
is_done large || eventually is_done large || eventually is_done large
bind_to large first
is_api_ready() { kubectl get namespace default; }
REQUEST=is_api_ready
start_traffic
expect 0 '2 patched' provisioner fleet maintain --wait
no_request_failed
verify_shop
