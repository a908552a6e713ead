#!/bin/sh
# provider.sh SSH_KEY ADDRESS HOST_KEY VERB: a provider of one machine. Like a cloud, it keeps its record with the machine.
set -eu
on_machine() { ssh -n -i "$1" -oBatchMode=yes -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null "root@$2" "$3"; }
request=$(cat)
key=$(on_machine "$1" "$2" 'cat /root/provider-key 2>/dev/null || true')
case $4 in
    acquire)
        wanted=$(printf '%s' "$request" | sed 's/.*"key":"\([^"]*\)".*/\1/')
        [ "${key:-$wanted}" = "$wanted" ] || exit 69
        on_machine "$1" "$2" "echo $wanted >/root/provider-key"
        printf '{"id": "machine", "address": "%s", "host_key": "%s", "ssh": {"key": "%s"}}' "$2" "$3" "$1"
        ;;
    list) if [ -n "$key" ]; then printf '{"hosts": [{"key": "%s", "id": "machine"}]}' "$key"; else echo '{"hosts": []}'; fi ;;
    clusters) if [ -n "$key" ]; then printf '{"clusters": ["%s"]}' "${key%%-*}"; else echo '{"clusters": []}'; fi ;;
    *) exit 2 ;;
esac
