# yaml-language-server: $schema=../schemas/platform.json
zone: k8s.example.org     # clusters are at api-ID.ZONE, the broker at broker.ZONE
edge:                     # one host, or three for high availability
  - {name: edge-1, address: 10.0.0.11}

# With one host, `apply` needs one of these lines: without off-site backups, its disk has the only copy of the clusters' backups.
#backups: {s3: {url: "https://s3.example.org/gatehouse", credentials: s3.credentials}, password_file: backup.password}
#backups: none

dns:                      # the edge hosts serve the zone; open UDP and TCP port 53 in your own firewall
  serve: true
  # public_addresses: {edge-1: [203.0.113.11]}  # if clients reach a host at another address

acme:                     # by using a CA you accept its terms of service
  directory: https://acme-v02.api.letsencrypt.org/directory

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
