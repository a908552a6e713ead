# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables

# An S3 server on the operator's machine.
s3=$(ip -4 -o address show scope global | sed 's/.* inet //; s,/.*,,; q')
echo '{"identities": [{"name": "a", "credentials": [{"accessKey": "a", "secretKey": "s3-secret"}], "actions": ["Admin"]}]}' >s3.json
printf '[default]\naws_access_key_id = a\naws_secret_access_key = s3-secret\n' >s3.credentials
openssl rand -hex 24 >backup.password
mkdir s3
# shellcheck disable=SC2016 # for the inner shell
unshare --mount sh -c 'mount --bind . /mnt && cd /mnt && mount -t tmpfs tmpfs /tmp && exec "$@"' sh "$WEED" server -ip="$s3" -dir=s3 \
    -s3 -s3.config=s3.json -volume.max=50 -master.volumeSizeLimitMB=256 >s3.log 2>&1 &
eventually curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user a:s3-secret -X PUT "http://$s3:8333/backups"
MORE="backups: {s3: {url: 'http://$s3:8333/backups', credentials: s3.credentials}, password_file: backup.password, every: 5m}"

POOL='host-1 p2 p3 p4'
edge='edge-1 edge-2 edge-3'
# shellcheck disable=SC2086 # one host a word
use_edge() { describe $edge && apply "$@"; }
# shellcheck disable=SC2086 # likewise
update_dns() { dns $edge; }
use_edge
update_dns
open_shop
eventually is_healthy

backups() { provisioner fleet status "$1" --json | jq -r '.backups[].path'; }
has_backup() { [ -n "$(backups "$1")" ]; }
both() { page && osb GET shop; }
is_deleted() { provisioner fleet status "$1" --json | jq -e '.phase == "deleted"'; }
eventually has_backup shop
backups shop >paths

# Each host in turn leads, and is destroyed during an order.
for new in e4 e5 e6; do
    until lost=$(leader) && [ "${lost#edge-}" != "$lost" ]; do
        ssh "$lost" 'systemctl stop gatehouse-broker; sleep 3; systemctl start gatehouse-broker'
        eventually is_healthy
    done
    REQUEST=both start_traffic
    request "blog-$new"
    sleep 15
    playground kill "$lost"
    echo "== $(date +%T) $lost is lost"
    eventually is_done "blog-$new"
    edge="$(echo "$edge" | sed "s/$lost//") $new"
    use_edge --abandon "$lost"
    # One request to an application or the broker may have been in flight.
    no_request_failed 1
    update_dns
    osb DELETE "blog-$new?accepts_incomplete=true&service_id=gatehouse-kubernetes&plan_id=single"
    eventually is_deleted "blog-$new"
    backups "blog-$new" >>paths
    eventually is_healthy
done

# No first host is left. Every record and every backup is, on each host.
expect 0 'clusters: 1' provisioner platform status
expect 0 'host-1 .* leased' provisioner pool status
[ "$(wc -l <paths)" -ge 4 ]
for host in $edge; do xargs ssh "$host" ls <paths; done
bind_to shop second

expect 0 'verified  k.*secrets decrypted' provisioner platform backup rehearse
cat output
page
