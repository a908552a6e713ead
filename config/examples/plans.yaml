# yaml-language-server: $schema=../schemas/plans.json
# The catalog of `provisioner serve`.
releases:                 # oldest first; new clusters get the last
  - kubernetes: "1.37.3"
    bundle: /var/lib/gatehouse/bundles/1.37.3.tar

cluster:                  # fields of cluster.yaml, for all clusters
  dns: {zone: k8s.example.org}
  routers:
    - {name: edge-1, addresses: [10.0.0.11]}
  registry:
    addresses: ["https://edge-1.example.org:8444"]
    credentials: {token: secrets/operator.token}

plans:
  - name: single
    description: One host, for development
    topology: single
    sizes: [small, medium]
  - name: clustered
    description: Three masters and up to five workers
    topology: clustered
    masters: 3
    workers: 2
    sizes: [medium, large]
    cluster:
      volume_backups: {quota: 200GiB}
