# shellcheck shell=sh disable=SC2154 # root, target and the functions are those of ./x
# The cloud of the scenarios `openstack`: a Debian 12 with OpenStack's services, which openstack/services.sh starts. Read by ./x.
set -eu

OPENSTACK_PACKAGES='python3-keystone python3-nova python3-neutron python3-glance python3-placement python3-cinder nova-common neutron-common
    glance-common placement-common cinder-common python3-pymysql python3-openstacksdk
    mariadb-server rabbitmq-server uwsgi-core uwsgi-plugin-python3 iproute2'

# Makes it unless it is there already. A copy of both recipes marks it. Its /trixie is a Debian 13 with that release's SDK.
openstack_root() (
    hosts=$target/hosts
    new=$hosts/openstack.partial
    mkdir -p "$hosts" && exec 9>"$hosts/openstack.lock" && flock 9 || return
    set -- "$root/tests/host/root.sh" "$root/tests/host/openstack.sh"
    if cat "$@" | cmp -s - "$hosts/openstack/recipe"; then return; fi
    say 'installs OpenStack in a root of its own: 2 GB, once, about ten minutes'
    rm -rf --one-file-system "$hosts/openstack" "$new"
    {
        bootstrap "$new" bookworm && install_into "$new" "$OPENSTACK_PACKAGES" &&
            unshare --net "$root/tests/host/openstack/enter.sh" "$new" migrate &&
            bootstrap "$new/trixie" trixie && install_into "$new/trixie" '' "$KEEP_SDK_PACKAGES"
    } >"$hosts/openstack.log" 2>&1 || { tail -n 20 "$hosts/openstack.log"; return 1; }
    cat "$@" >"$new/recipe" && sync -f "$new" && mv "$new" "$hosts/openstack"
)

# The packages stay in /srv/sdk, for the mirror of a broker's host.
KEEP_SDK_PACKAGES='mkdir -p /srv/sdk/partial
    DEBIAN_FRONTEND=noninteractive apt-get -q -y --no-install-recommends -o Dir::Cache::archives=/srv/sdk install python3-openstacksdk'
