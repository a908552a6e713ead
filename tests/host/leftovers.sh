# shellcheck shell=sh
# Detects what a command leaves behind. Read by isolated.sh and fresh.sh, in namespaces of their own.

# nothing_left_by COMMAND...: runs it and fails with it, or because the machine is not as it was before.
nothing_left_by() {
    before=$(snapshot) status=0
    "$@" || status=$?
    for patience in 1 1 1 1 0; do
        after=$(snapshot)
        [ "$before" != "$after" ] || return "$status"
        sleep "$patience"
    done
    echo "x: this command did not clean up: $*" >&2
    printf '%s\n' "$after" | grep -vxF -e "$before" | sed 's/^/  added: /' >&2 || :
    printf '%s\n' "$before" | grep -vxF -e "$after" | sed 's/^/  removed: /' >&2 || :
    return 1
}

# What can be left behind, one line each.
snapshot() {
    for name in /run/netns/* /sys/class/net/* /dev/shm/* /tmp/* /tmp/.[!.]*; do
        if [ -e "$name" ] || [ -L "$name" ]; then echo "entry $name"; fi
    done
    sed 's/^/mount /' /proc/self/mounts
    # The kernel adds loop devices on demand, and keeps the unused ones.
    stat -c 'device %n %A %u:%g' /dev/* | grep -v '^device /dev/loop[0-9]'
    if command -v nft >/dev/null; then nft --stateless list ruleset | sed 's/^/nft /'; fi
    # Only here, where every process but the two that look is one of theirs.
    read -r looker rest </proc/self/stat
    for name in /proc/[0-9]*; do
        case ${name#/proc/} in 1 | "$looker") continue ;; esac
        read -r rest program state rest 2>/dev/null <"$name/stat" || continue
        [ "$state" = Z ] || echo "process $program"
    done
}
