"""Fills the new cloud as its administrator would: `identity`, and then `resources HOST:ZONE...`."""

import json
import subprocess
import sys
import time

from keystoneauth1.identity.v3 import Password
from keystoneauth1.session import Session

KEYSTONE = "http://127.0.0.1:5000/v3"
NOVA = "http://127.0.0.1:8774/v2.1"
NEUTRON = "http://127.0.0.1:9696"
GLANCE = "http://127.0.0.1:9292"
CINDER = "http://127.0.0.1:8776/v3"
PLACEMENT = "http://127.0.0.1:8778"

# Name, CPUs, MiB of memory, GB of disk, other fields. Only the last three are fit for nodes without a boot volume.
FLAVORS = [
    ("tiny", 1, 512, 40, {}),
    ("diskless", 2, 4096, 0, {}),
    ("cramped", 2, 4096, 10, {}),
    ("swapping", 2, 4096, 40, {"swap": 512}),
    ("gpu", 2, 4096, 40, {}),
    ("m.small", 2, 4096, 50, {}),
    ("m.medium", 4, 8192, 80, {}),
    ("m.large", 8, 16384, 160, {}),
]

session = Session(
    Password(KEYSTONE, username="admin", password="admin", project_name="admin", user_domain_id="default", project_domain_id="default"),
    additional_headers={"OpenStack-API-Version": "compute 2.61, volume 3.0"},
)


def create(url, kind, /, **fields):
    return session.post(f"{url}/{kind.replace('_', '-')}s", json={kind: fields}).json()[kind]["id"]


def identity():
    for kind, url in [("compute", NOVA), ("network", NEUTRON), ("image", GLANCE), ("placement", PLACEMENT), ("volumev3", f"{CINDER}/$(project_id)s")]:
        service = create(KEYSTONE, "service", type=kind)
        for interface in ["public", "internal"]:
            create(KEYSTONE, "endpoint", service_id=service, interface=interface, url=url, region_id="one")
    member = session.get(f"{KEYSTONE}/roles?name=member").json()["roles"][0]["id"]
    project = create(KEYSTONE, "project", name="platform", domain_id="default")
    user = create(KEYSTONE, "user", name="broker", password="password-of-the-broker", domain_id="default")
    session.put(f"{KEYSTONE}/projects/{project}/users/{user}/roles/{member}")


def resources(hosts):
    project = session.get(f"{KEYSTONE}/projects?name=platform").json()["projects"][0]["id"]
    session.put(f"{NOVA}/os-quota-sets/{project}", json={"quota_set": {"instances": 100, "cores": 800, "ram": -1}})
    for name, cpus, memory, disk, others in FLAVORS:
        create(NOVA, "flavor", id=name, name=name, vcpus=cpus, ram=memory, disk=disk, **others)
    session.post(f"{NOVA}/flavors/gpu/os-extra_specs", json={"extra_specs": {"resources:VGPU": "1"}})
    image = {"name": "debian-13", "visibility": "public", "disk_format": "raw", "container_format": "bare"}
    image = session.post(f"{GLANCE}/v2/images", json=image).json()["id"]
    session.put(f"{GLANCE}/v2/images/{image}/file", data=b"disk", headers={"Content-Type": "application/octet-stream"})
    # The administrator's, as most clouds' routed networks are: the project may do less on it than on its own.
    network = create(f"{NEUTRON}/v2.0", "network", name="nodes", shared=True)
    create(f"{NEUTRON}/v2.0", "subnet", network_id=network, ip_version=4, cidr="198.18.0.0/24")
    while len(session.get(f"{PLACEMENT}/resource_providers").json()["resource_providers"]) < len(hosts):
        time.sleep(0.5)
    subprocess.run("nova-manage --config-file /mnt/shared.conf --config-file /mnt/nova.conf cell_v2 discover_hosts".split(), check=True)
    zones = {}
    for host, zone in hosts:
        if zone not in zones:
            zones[zone] = create_zone(zone)
        session.post(f"{NOVA}/os-aggregates/{zones[zone]}/action", json={"add_host": {"host": host}})
        record_agent(host)
    while len(session.get(f"{CINDER}/scheduler-stats/get_pools").json()["pools"]) < 2:
        time.sleep(0.5)
    broken = session.get(f"{NOVA}/os-services?host=broken1").json()["services"][0]["id"]
    session.put(f"{NOVA}/os-services/{broken}", json={"status": "disabled"})


def create_zone(zone):
    aggregate = {"name": zone, "availability_zone": zone}
    return session.post(f"{NOVA}/os-aggregates", json={"aggregate": aggregate}).json()["aggregate"]["id"]


def record_agent(host):
    """Neutron binds a port only to a host with an agent, and has no API that creates one."""
    configuration = json.dumps({"tunnel_types": ["vxlan"], "bridge_mappings": {}})
    statement = f"""
        INSERT INTO neutron.agents (id, agent_type, `binary`, topic, host, created_at, started_at, heartbeat_timestamp, configurations)
        VALUES (UUID(), 'Open vSwitch agent', 'none', 'N/A', '{host}', UTC_TIMESTAMP(), UTC_TIMESTAMP(), UTC_TIMESTAMP(), '{configuration}')"""
    subprocess.run(["mariadb", "-e", statement], check=True)


if sys.argv[1] == "identity":
    identity()
else:
    resources([it.split(":") for it in sys.argv[2:]])
