# yaml-language-server: $schema=../schemas/cluster.json
# The clustered plan, with three masters and two workers.
name: acme-7
plan: clustered           # 1, 3 or 5 masters, 1 to 100 workers
version: "1.37.3"
allow_cgroup_v1: false    # from 1.35 on, workers need cgroup v2 unless this is true

# Defaults for all hosts. Unset fields come from your SSH configuration.
ssh:
  user: provisioner       # default: root
  key: keys/provisioner

masters:
  - name: master-1
    address: 10.0.7.11
    size: medium          # small (default), medium, large
    ssh:                  # overrides the settings above
      port: 22
      bastion: jump@bastion.example.org:2222
  - name: master-2
    address: 10.0.7.12
  - name: master-3
    address: 10.0.7.13

workers:
  - name: worker-1
    address: 10.0.7.21
    size: large
  - name: worker-2
    address: 10.0.7.22
    size: large
    ssh:
      address: worker-2.mgmt.example.org

networks:
  pods: 10.244.0.0/16
  services: 10.96.0.0/16
  backend: vxlan          # or host-gw
  vxlan_port: 8472        # UDP, between all hosts
  # wireguard: true       # default: on for a new cluster whose hosts support it
  proxy: iptables         # or nftables, from Kubernetes 1.31 on

dns:
  zone: k8s.example.org   # gives api-acme-7.k8s.example.org and *-apps-acme-7.k8s.example.org
  cluster_domain: cluster.local
  name_servers: [10.0.0.53]   # for names outside the cluster; default: the workers' name servers

routers:
  - name: edge-1
    addresses: [10.0.0.11]
  - name: edge-2
    addresses: [10.0.0.12]
  - name: edge-3
    addresses: [10.0.0.13]

# What may enter besides the cluster's nodes and the routers.
firewall:
  mode: enforce           # or audit; default: enforce
  ssh_from: [10.0.0.0/28] # default: the routers, and the addresses from which `apply` has run
  expose:                 # default: nothing
    - {name: node-exporter, ports: [9100], from: [10.0.0.9]}
  pods:
    deny: [10.0.0.0/24]   # in addition to link-local addresses

# Who may read the metrics of node guards and registrars. Default: nobody.
monitoring:
  from: [10.0.0.9]

components:
  ingress: true           # or f5, ingress-nginx; f5-first and ingress-nginx-first run both
  linkerd: false          # a service mesh
  nodeguard: true
  registrar: true

# Additional ConfigMap keys of the ingress controller. Default: none.
ingress_config:
  f5: {client-max-body-size: 1g}

# How workers pull the images of tenants' pods. Default: directly, trusting the host's CAs.
image_pulls:
  mirrors:
    docker.io: ["https://mirror.example.org/dockerhub"]
  ca: ca/mirror.pem
  proxy: http://proxy.example.org:3128
  no_proxy: [.example.org]

# How a worker is drained before it is removed, upgraded or resized.
eviction:
  timeout: 2m
  blocked: stop           # or skip: process the other hosts first; or force: ignore PodDisruptionBudgets
  max_unavailable: 1      # workers drained at the same time during an upgrade

# How a host is resized. Without a command, `apply` waits for you to resize it.
resize:
  command: [./resize-vm.sh]
  timeout: 30m

# Scheduled backups, run by the masters, or `none`. Default: daily, to a key that the first `apply` generates.
backup:
  recipients: backup.pub  # public keys from `provisioner backup key`
  every: 24h
  command: [restic, backup, --stdin]   # default: keep the last seven on the master

# Where backups keep the data of persistent volumes.
volume_backups:
  quota: 100GiB
  s3:                     # default: a directory beside the backup files
    url: https://s3.example.org/backups
    credentials: s3.credentials
    ca: s3-ca.pem         # default: the system's CAs

# Static directories as the default storage class `local`. Default: none; claims get volumes on demand.
volumes:
  count: 4                # on each worker
  size: 20GiB             # declared capacity of each; not enforced

runtime: containerd       # or docker; default: docker before Kubernetes 1.24, then containerd
bundle: bundle.tar        # or a directory; see `provisioner bundle --help`

# The route registry in which the cluster's host names are leased and announced. Default: none.
registry:
  addresses: ["https://edge-1.example.org:8444", "https://edge-2.example.org:8444"]
  ca: ca/registry.pem
  credentials: {token: secrets/operator.token}
