# shellcheck shell=sh disable=SC2034 # functions.sh reads the variables

# describe_with INTERNAL_HOST EDGE_HOST...
describe_with() {
    MORE="internal: [$(hosts "$1")]
backups: {directory: /mnt, password_file: backup.password, every: 1d}"
    shift
    describe "$@"
}

openssl rand -hex 24 >backup.password
POOL='host-1 spare'
describe_with i1 edge-1 edge-2
apply
dns edge-1 edge-2
open_shop
page_from edge-2

# An edge host has no key to a cluster or to the platform.
expect 0 'edge-1 *edge' sh -c 'provisioner platform status || true'
# shellcheck disable=SC2029 # the password is known here
ssh edge-1 "find /etc /var/lib/gatehouse -type f -exec grep -lE 'PRIVATE KEY|AGE-SECRET-KEY|$(provisioner platform password)' {} +" >keys
expect 1 '' sh -c 'grep -vE "^/etc/ssh/|^/etc/gatehouse/pki/(registry|store).key|^/var/lib/gatehouse/router/" keys || { echo none; false; }'
expect 28 '' curl --max-time 2 "https://$(address i1):443"
expect 28 '' curl --max-time 2 "https://$(address i1):8446"
# An edge host reaches etcd and the broker, and neither etcd's peers nor the replication.
for port in 2379 8445; do expect 60 '' ssh edge-1 curl --max-time 20 "https://$(address i1):$port"; done
for port in 2380 8446; do expect 28 '' ssh edge-1 curl --max-time 2 "https://$(address i1):$port"; done

# A directory that is not mounted is no copy elsewhere.
eventually sh -c 'provisioner platform status | grep "own disk"'
ssh i1 mount -t tmpfs shared /mnt
eventually sh -c "provisioner fleet status shop --json | jq -e '.backups[0]'"
openssl rand -hex 24 >backup.password
apply
eventually is_healthy
expect 0 'offsite_backup_timestamp_seconds 1' ssh i1 curl -s 127.0.0.1:9445/metrics
mkdir shared && ssh i1 tar -cC /mnt . | tar -xC shared
expect 0 'verified  k.*secrets decrypted' provisioner platform backup rehearse --from shared
cat output

start_traffic
expect 0 'secrets are replaced' provisioner platform rotate cas token --yes
expect 0 'Nothing to do' provisioner platform plan
expect 0 'maintained: 1' provisioner platform maintain --reboot --hosts i1 --yes
no_request_failed
dns edge-2
describe_with i1 edge-2
apply
expect 2 'No such file' ssh edge-1 ls /etc/gatehouse/router.yaml

# A later order takes the free host, and the SSH key is replaced. Then all is lost, and the backup from before both is restored.
ssh i1 'mountpoint /mnt || mount -t tmpfs shared /mnt'
eventually is_healthy
rm -r shared
openssl rand -hex 24 >backup.password
apply
eventually sh -c "ssh i1 ls '/mnt/*-$(tr -d '\n' <backup.password | sha256sum | cut -c 1-6)/snapshots/*' && ! ssh i1 ls /var/lib/gatehouse/offsite"
mkdir shared && ssh i1 tar -cC /mnt . | tar -xC shared
create blog
expect 0 'secrets are replaced' provisioner platform rotate ssh-key --yes
for host in i1 edge-2; do playground kill "$host"; done
describe_with i2 edge-3
ssh i2 mount -t tmpfs shared /mnt
# The restore replaces the backup's secrets, so only a retired key proves the later order.
expect 1 'is not adopted: .*"blog"' provisioner platform restore --from shared --yes
grep "hosts reject its SSH key" output
order=$(sed -n 's/.*the order \([0-9a-f]*\) is not adopted.*/\1/p' output)
expect 0 'adopted as "blog"' provisioner platform restore --from shared --yes --trust-orders "$order"
rm netrc
dns edge-3
page
expect 0 shop kubectl get deployments
expect 0 'spare .* leased' provisioner pool status
bind_to shop second
verify_shop
