# shellcheck shell=sh
# Runs in OpenStack's root, with this directory as /mnt. `migrate` creates the databases; `serve` starts the cloud, and then creates /srv/ready.
set -eu

# HOST:ZONE. The zone `broken` is disabled until a test needs its driver, which fails every build.
COMPUTE_HOSTS='a1:a a2:a b1:b c1:c broken1:broken'
logs=/srv

# start NAME COMMAND...: a test can signal it by /run/NAME.pid.
start() {
    name=$1
    shift
    "$@" >"$logs/$name.log" 2>&1 &
    echo $! >"/run/$name.pid"
}

await_ports() {
    for port; do
        until ss -Hltn "sport = $port" | grep -q .; do sleep 0.2; done
    done
}

# configured PROJECT COMMAND...
configured() {
    project=$1 program=$2
    shift 2
    exec "$program" --config-file /mnt/shared.conf --config-file "/mnt/$project.conf" "$@"
}

# daemon PROJECT MODULE ARGUMENT...: Debian's packages with the scripts of these would also bring a hypervisor and their own set-up.
daemon() {
    project=$1 module=$2
    shift 2
    exec python3 -c "from $project.cmd.$module import main; main()" --config-file /mnt/shared.conf --config-file "/mnt/$project.conf" "$@"
}

# wsgi PROJECT PORT MODULE FUNCTION
wsgi() {
    cat /mnt/shared.conf "/mnt/$1.conf" >"/etc/$1/$1.conf"
    exec uwsgi --plugin python3 --http-socket "127.0.0.1:$2" --add-header 'Connection: close' --buffer-size 32768 --disable-logging \
        --enable-threads --eval "import $3; application = $3.$4()"
}

start_database() {
    install -d -o mysql /run/mysqld
    start mariadb mariadbd --user=mysql --bind-address=127.0.0.1 --skip-grant-tables --skip-name-resolve --innodb-flush-log-at-trx-commit=0 \
        --character-set-server=utf8mb3 --collation-server=utf8mb3_general_ci --innodb-log-file-size=8M --innodb-use-native-aio=0 \
        --optimizer-search-depth=1
    await_ports 3306
}

migrate() {
    logs=/run
    echo '127.0.0.1 localhost' >/etc/hosts
    start_database
    for database in keystone placement glance neutron cinder nova_api nova nova_cell0; do mariadb -e "CREATE DATABASE $database"; done
    (configured keystone keystone-manage db_sync)
    mkdir -p /etc/keystone
    (configured keystone keystone-manage fernet_setup --keystone-user root --keystone-group root)
    (configured keystone keystone-manage bootstrap --bootstrap-password admin --bootstrap-region-id one --bootstrap-public-url http://127.0.0.1:5000/v3)
    (configured placement placement-manage db sync)
    (configured glance glance-manage db_sync)
    (configured neutron neutron-db-manage upgrade heads)
    (configured cinder cinder-manage db sync)
    (configured nova nova-manage api_db sync)
    (configured nova nova-manage cell_v2 map_cell0)
    (configured nova nova-manage cell_v2 create_cell --name one)
    (configured nova nova-manage db sync)
    mariadb-admin shutdown
    wait
}

serve() {
    # With Python's default, the services spend much of their time looking for cycles.
    echo 'import gc; gc.set_threshold(100000)' >/etc/python3.11/sitecustomize.py
    mkdir -p /run/lock /var/lib/glance/images
    # Erlang's schedulers would spin while they wait.
    start rabbitmq env RABBITMQ_NODENAME=rabbit@localhost RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 ERL_EPMD_ADDRESS=127.0.0.1 \
        RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='+S 1 +sbwt none +sbwtdcpu none +sbwtdio none' /usr/lib/rabbitmq/bin/rabbitmq-server
    start_database
    start keystone wsgi keystone 5000 keystone.server.wsgi initialize_public_application
    start placement wsgi placement 8778 placement.wsgi init_application
    start glance daemon glance api
    await_ports 5000 5672
    python3 /mnt/populate.py identity
    start neutron configured neutron neutron-server
    start conductor daemon nova conductor
    start scheduler daemon nova scheduler
    start nova daemon nova api_os_compute
    export PYTHONPATH=/mnt
    for part in api scheduler volume; do start "cinder-$part" daemon cinder "$part"; done
    await_ports 8774
    for host in $COMPUTE_HOSTS; do
        host=${host%:*} driver=FakeDriver
        [ "$host" != broken1 ] || driver=FakeBuildAbortDriver
        printf '[DEFAULT]\nhost = %s\ncompute_driver = fake.%s\n' "$host" "$driver" >"/run/$host.conf"
        start "$host" daemon nova compute --config-file "/run/$host.conf"
    done
    await_ports 9292 9696 8776
    # shellcheck disable=SC2086 # a list of words
    python3 /mnt/populate.py resources $COMPUTE_HOSTS
    : >/srv/ready
    wait
}

ip link set lo up
"$1"
