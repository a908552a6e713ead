# yaml-language-server: $schema=../schemas/platform.json
zone: k8s.example.org     # clusters are at api-NAME.ZONE, the broker at broker.ZONE
edge:                     # one host, or three for high availability
  - {name: edge-1, address: 10.0.0.11}

acme:                     # by using a CA you accept its terms of service
  directory: https://acme-v02.api.letsencrypt.org/directory
  dns: {command: [./dns-hook]}  # your script that sets TXT records; the edge hosts get a copy

router:
  https: {http3: true}    # open UDP port 443 in your own firewall too
  tcp: {pool: 20000-20999}  # for LoadBalancer Services; open these TCP ports too

catalog:
  releases:               # from `provisioner bundle create`; new clusters get the last
    - {kubernetes: "1.37.3", bundle: bundle.tar}
  plans:
    - {name: single, description: One host, topology: single}
    - {name: clustered, description: Three masters and two workers, topology: clustered}

pool:                     # without a `reimage` hook, a used host is not leased again
  hosts:
    - {name: host-1, address: 10.0.7.11}
