# yaml-language-server: $schema=../schemas/nodeguard.json
# The node guard of one worker. The values shown are the defaults, unless a comment says
# otherwise.
cluster: acme-7           # required
node: worker-1            # required
role: worker              # required: master, worker, single or edge; determines the isolated ports
addresses:                # required: the addresses at which other nodes reach this node
  - 10.0.7.21
  - fd00:7::21

# Devices for the BPF plane. Default: all. nftables always covers every device.
interfaces:
  - name: eth0
    bpf: xdp              # default: the top-level `bpf`
  - name: eth1

peers: peers.d            # directory of peer files, from the provisioner and your own

# Routers that are not in a peer file. Default: none.
routers:
  - name: edge-lab
    addresses: [192.0.2.64/28]

network: flannel          # isolates UDP 8472 too; or `other`

# Additional ports to isolate. Default: none except flannel's.
extra_ports:
  - name: node-exporter
    port: 9100
    protocol: tcp         # default: tcp, udp and sctp

pods:                     # required
  ranges: [10.244.0.0/16]
  ports: [8443, 10250]    # default: only 8443; 10250 is for metrics-server
  deny: [10.0.0.0/24]     # closed to pods, in addition to link-local addresses. Default: none
  allow: [10.0.0.80]      # exceptions. Default: none
  name_servers: [10.0.0.53]   # exceptions for port 53. Default: none

# Default deny on uplinks. Without this section, only the isolated ports are filtered.
inbound:
  mode: enforce           # or audit: report instead of drop
  services: [10.96.0.0/16]    # required
  router_ports: [31380, 31390]
  ssh:
    ports: [22]
    from: [10.0.0.0/24]   # default: any source
  expose:                 # default: none
    - name: web
      ports: [8080, 30000-30100]
      protocol: tcp
      from: [192.0.2.0/24]
      to: [203.0.113.80]  # default: this node's addresses
      track: true         # false bypasses connection tracking and NAT
    - {protocol: icmp, from: [10.0.0.9]}
  internal_devices: [cni0, docker0, flannel*, veth*]   # every other device is an uplink
  confirm_within: 60s     # default: changes need no confirmation

# WireGuard between the nodes. Default: none.
tunnel:
  device: gatehouse0
  port: 51820
  required: false         # true: nodes are trusted only through the tunnel

bpf: tcx                  # or xdp, or off
reverse_path: true        # detects pods that spoof a node's address; disable only if routing is asymmetric
metrics: 10.0.7.21:9190   # default: none
metrics_allow: [10.0.0.9] # required unless `metrics` is a loopback address
state: /var/lib/nodeguard
runtime: /run/nodeguard   # control socket, BPF pins
