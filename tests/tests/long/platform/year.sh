# shellcheck shell=sh disable=SC2034,SC2154 # functions.sh and clock.sh share the variables
# The clock starts 400 days ago. The fleet is paused today, and the clock then runs for another 400 days.

EDGE='edge-1 edge-2 edge-3' POOL='host-1 spare'
HOSTS="$EDGE $POOL"

# Whether everything that expires outlasts the next step.
is_renewed() {
    for host in $EDGE; do serves_current "$(address "$host"):443" broker.k8s.example.org || return; done
    ssh edge-1 provisioner fleet list --json | jq -en 'input | ., all(.health == "healthy" and .certificate_days > 120)'
}

# has_days CLUSTER CONDITION
has_days() { provisioner fleet list --json | jq -en --arg name "$1" 'input | ., any(.instance_id == $name and (.certificate_days | '"$2"'))'; }

through_broker host-1 spare
install_clock
set_clock 400
describe edge-1 edge-2 edge-3
# A step of the clock could end in a maintenance window, and the file's command would reboot the cluster.
sed -i 's/broker: {/&maintenance: {check_every: 20s, window: never}, backups: {every: 0}, /' platform.yaml
apply
dns edge-1 edge-2 edge-3
for days in $(seq 360 -40 0); do
    set_clock "$days"
    [ "$days" != 360 ] || open_shop
    eventually is_renewed
    eventually page
done

expect 0 'Nothing to do' provisioner platform apply
bind_to shop second
create blog
BLOG=$(jq -r .metadata.attributes.cluster created)
bind_to blog first
verify_shop

# The shop renews itself at 90 days. The blog cannot, like a cluster with an older bundle, so the broker does it at 21 days.
printf '[Service]\nExecCondition=/bin/false\n' | ssh spare install -D -m 644 /dev/stdin /etc/systemd/system/gatehouse-renew.service.d/off.conf
ssh spare systemctl daemon-reload
expect 0 '' provisioner fleet pause
for days in $(seq -40 -40 -400); do
    set_clock "$days"
    case $days in
        -320) eventually has_days blog '. > 21 and . < 46' ;;
        -360) eventually has_days blog '. > 360' ;;
    esac
    eventually has_days shop ". > 90 and (. + (if $days > -200 then 80 else -200 end) - $days - 365 | fabs) < 2"
    for host in $EDGE; do eventually serves_current "$(address "$host"):443" broker.k8s.example.org; done
    eventually page
done
# The health checks are left out, because the node guard is a static binary, to which the new certificates are not valid yet.
expect 0 ok curl -fsS "https://api-$BLOG.$zone/readyz"
