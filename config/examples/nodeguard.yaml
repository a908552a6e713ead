# yaml-language-server: $schema=../schemas/nodeguard.json
# The node guard of one worker. The values shown are the defaults, unless a comment says
# otherwise.
cluster: acme-7           # required
node: worker-1            # required
role: worker              # required: master, worker or single; determines the isolated ports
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

bpf: tcx                  # or xdp, or off
reverse_path: true        # detects pods that spoof a node's address; disable only if routing is asymmetric
metrics: 127.0.0.1:9190   # default: none
state: /var/lib/nodeguard
runtime: /run/nodeguard   # control socket, BPF pins
