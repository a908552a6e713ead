# yaml-language-server: $schema=../schemas/router.json
# One of several routers that share a registry in etcd. All have the same `store`; each has its own
# `state`. Route files can be used as well; this example has none.
certificates:
  directory: certs
routes: []
admin: 127.0.0.1:9180     # metrics and health
registry:
  api:
    addresses: ["10.0.0.11:8444", "[fd00::11]:8444"]
    certificate: certs/registry.crt
    key: certs/registry.key
    client_ca: ca/tenants.pem             # authenticates client certificates
    operators: operators.tokens           # operator tokens; use the same file on each router
  store:
    etcd:
      endpoints:
        - https://10.0.0.11:2379
        - https://10.0.0.12:2379
        - https://10.0.0.13:2379
      ca: ca/etcd.pem
      certificate: certs/etcd-client.crt
      key: certs/etcd-client.key
      prefix: /gatehouse/   # the default
      compaction: 10m       # the default; 0 if something else compacts etcd
