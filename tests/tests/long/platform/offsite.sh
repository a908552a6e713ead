# shellcheck shell=sh disable=SC2034,SC2154 # functions.sh reads and sets the variables

start_s3
openssl rand -hex 24 >backup.password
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
verify_shop
