# shellcheck shell=sh
# Shifts the clock of the hosts in $HOSTS with clock.c. That does not reach systemd and static binaries such as CoreDNS, which can
# start only while the cluster's certificates are valid today.

# set_clock DAYS_AGO
set_clock() {
    echo "== $(date +%T) $1 days ago"
    printf %+04d "$1" 1<>"$GATEHOUSE_CLOCK"
    for host in $HOSTS; do ssh "$host" 'cat 1<>/etc/clock' <"$GATEHOUSE_CLOCK"; done
}

# Replaces the bundle with one whose Gatehouse binaries are linked dynamically, and whose runc gives each container the clock.
install_clock() {
    cp -r bundle.tar/ dynamic
    for pair in router:router provisioner:provisioner provisioner:provisioner-agent; do
        strip -o "dynamic/${pair#*:}" "$(dirname "$(readlink .bin/stage)")/examples/dynamic-${pair%:*}"
        update_manifest dynamic "${pair#*:}"
    done
    mv dynamic/runc runc
    cat >dynamic/runc <<'END'
#!/bin/sh
bind() { printf '{"destination": "/%s", "type": "bind", "source": "%s", "options": ["bind", "ro"]},' "${1##*/}" "$1"; }
for word; do
    [ "${previous-}" != --bundle ] || sed -i "s|\"mounts\":\[|&$(bind /usr/lib/clock.so)$(bind /etc/clock)|
        s|\"env\":\[|&\"LD_PRELOAD=/clock.so\",\"GATEHOUSE_CLOCK=/clock\",|" "$word/config.json"
    previous=$word
done
exec /usr/lib/real-runc "$@"
END
    update_manifest dynamic runc
    ln -sf "$PWD/dynamic/provisioner" .bin
    ln -sfn dynamic bundle.tar
    for host in $HOSTS; do
        ssh "$host" 'cat >/usr/lib/clock.so && echo /usr/lib/clock.so >>/etc/ld.so.preload' <"$LD_PRELOAD"
        ssh "$host" install /dev/stdin /usr/lib/real-runc <runc
        # The hourly timers follow the real clock.
        for timer in gatehouse-renew gatehouse-router-renew; do
            printf '[Timer]\nOnActiveSec=10\nOnUnitInactiveSec=10\nAccuracySec=1s\n' |
                ssh "$host" install -D -m 644 /dev/stdin "/etc/systemd/system/$timer.timer.d/soon.conf"
        done
    done
}

# Whether a certificate on standard input outlasts the next step of 40 days.
outlasts_step() { openssl x509 -noout -checkend $((41 * 86400)); }

# serves_current ADDRESS:PORT NAME
serves_current() { openssl s_client -connect "$1" -servername "$2" | outlasts_step; }

