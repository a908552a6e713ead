# yaml-language-server: $schema=../schemas/cluster.json
# The single plan: one host is both master and worker.
name: trial
plan: single
version: "1.37.3"
masters:
  - name: trial-1
    address: 10.0.9.11
dns:
  zone: k8s.example.org
routers:
  - name: edge
    addresses: [10.0.0.0/29]
