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

describe edge-1 edge-2 edge-3
apply
dns edge-1 edge-2 edge-3
open_shop
eventually is_healthy
eventually sh -c "provisioner fleet status shop --json | jq -e '.backups[0]'"

# The host that takes the backups is lost, and another continues.
lost=$(leader)
left=$(printf '%s\n' edge-1 edge-2 edge-3 | grep -vx "$lost")
playground kill "$lost"
# shellcheck disable=SC2086 # one host a word
dns $left && describe $left e4
apply --abandon "$lost"
count() { provisioner platform backup list | wc -l; }
before=$(count)
has_another() { sleep 2 && [ "$(count)" -gt "$before" ]; }
eventually has_another
eventually is_healthy
expect 0 'verified  k.*secrets decrypted' provisioner platform backup rehearse
page
