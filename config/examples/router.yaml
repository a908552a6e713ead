# yaml-language-server: $schema=../schemas/router.json
# Every setting of a router. What is left out has the value shown, unless a comment says otherwise.
# Relative paths start at this file's folder.

# Plain HTTP: every request is redirected, none is forwarded.
http:
  addresses: ["0.0.0.0:80", "[::]:80"]   # [::] takes no IPv4: both are listed
  redirect: 308           # 301 lets clients turn a POST into a GET
  https_port: 443         # written into the redirect unless it is 443

https:
  addresses: ["0.0.0.0:443", "[::]:443"]
  minimum_tls: "1.2"      # or "1.3"; in quotes, since it is not a number
  http2: true

certificates:
  directory: certs        # no default: NAME.crt and NAME.key pairs, or folders as certbot, acme.sh, Kubernetes write them
  default: wildcard       # no default: without it, handshakes for unknown names are refused

routes:                   # no default
  - routes.d              # every *.yaml and *.yml in it
  - extra/legacy.yaml

# Balancers in front of the router whose X-Forwarded-* is believed. Default: none.
trusted_proxies:
  - 192.0.2.10
  - 2001:db8:1::/64

# TCP balancers that name the client with the PROXY protocol. Default: none.
proxy_protocol: [192.0.2.16/28]

workers: 2                # default: one per core
admin: 127.0.0.1:9180     # metrics, health, routes; loopback only. Default: none
readiness: 10.0.0.11:9181 # /readyz and /healthz for other hosts. Default: none

timeouts:
  handshake: 10s
  request_head: 10s
  client_idle: 60s
  client_keepalive: 30s
  body_idle: 60s
  response_head: 0        # none, for long polls and watches
  connect: 3s             # and how long an endpoint's host may leave a request unacknowledged
  upstream_idle: 55s      # below the ingress' own 75s
  upgraded_idle: 1h
  endpoint_rest: 5s
  slow_start: 10s
  drain_delay: 0          # with a virtual address or health-checked DNS: 5s, or as long as those take to move
  drain: 30s

limits:
  head_bytes: 32KiB
  head_fields: 100
  connections: 20000      # per worker
  idle_per_endpoint: 256  # per worker
  h2_streams: 128
  # Default: none. Without them a tenant still never gets more than half of what the others leave.
  # per_tenant: {connections: 2000, requests: 5000, requests_per_second: 10000}
  # per_upstream: {connections: 1000}
  # tenants:
  #   acme: {per_tenant: {requests: 8000}}

upgrades: [websocket, SPDY/3.1]   # kubectl exec uses both
access_log: true

# What was last good of each certificate and route file, private keys among it, for a start beside a
# broken one. Default: that of the registry below, or /var/lib/gatehouse/router.
state: /var/lib/gatehouse/router

# Routes that announce themselves. Default: none, routes come from files alone. This router keeps
# them by itself; router-registry.yaml shows several routers on one etcd.
registry:
  api:                    # default: none, and nobody can announce anything here
    addresses: ["10.0.0.11:8444"]   # no default
    certificate: certs/registry.crt # no default; so is `key`
    key: certs/registry.key
    client_ca: ca/tenants.pem       # default: none, only tokens count
    client_crl: ca/tenants.crl      # default: none, no client certificate is revoked
    operators: secrets/operators.tokens   # default: none, only certificates count
    audit_log: /var/log/gatehouse/audit.jsonl   # default: only the process's log
    requests_per_second: 50         # per credential
    routes_per_tenant: 1000
    instances_per_tenant: 1000      # that announce
    bytes_per_tenant: 64MiB         # of records of routes and instances
  store: embedded
  state: /var/lib/gatehouse/router
  batch: 50ms             # 0 gathers nothing
  ticket_rotation: 6h
