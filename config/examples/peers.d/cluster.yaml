# yaml-language-server: $schema=../../schemas/peers.json
# Written by the provisioner. Put your own peers in another file in this directory.
cluster: acme-7
nodes:
  - name: master-1
    role: master
    addresses: [10.0.7.11, "fd00:7::11"]
  - name: master-2
    role: master
    addresses: [10.0.7.12, "fd00:7::12"]
  - name: master-3
    role: master
    addresses: [10.0.7.13, "fd00:7::13"]
  - name: worker-1
    role: worker
    addresses: [10.0.7.21, "fd00:7::21"]
  - name: worker-2
    role: worker
    addresses: [10.0.7.22, "fd00:7::22"]
routers:
  - name: edge-1
    addresses: [10.0.0.11, "fd00::11"]
  - name: edge-2
    addresses: [10.0.0.12, "fd00::12"]
  - name: edge-3
    addresses: [10.0.0.13, "fd00::13"]
