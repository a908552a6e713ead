# yaml-language-server: $schema=../schemas/router.json
# Every setting of a router. The values shown are the defaults, unless a comment says otherwise.
# Relative paths are resolved against this file's directory.

# Plain HTTP: every request is redirected, none is forwarded.
http:
  addresses: ["0.0.0.0:80", "[::]:80"]   # [::] does not accept IPv4, so list both
  redirect: 308           # 301 lets clients turn a POST into a GET
  https_port: 443         # port in the redirect URL; 443 is omitted

https:
  addresses: ["0.0.0.0:443", "[::]:443"]
  minimum_tls: "1.2"      # or "1.3"; quoted, because it is a string
  http2: true
  http3: false            # on the same ports, over UDP; `router init` sets it

postgres:                 # relays PostgreSQL clients to passthrough routes
  addresses: []           # such as "0.0.0.0:5432"

certificates:
  directory: certs        # required: NAME.crt and NAME.key pairs, or subdirectories from certbot, acme.sh or Kubernetes
  default: wildcard       # default: none, and handshakes for unknown names are rejected

acme:                     # default: none. With it, `certificates` is optional
  directory: https://ca.example.org/acme/directory
  email: ops@example.org
  challenges: [http-01, tls-alpn-01]
  dns:                    # default: none
    command: [/etc/gatehouse/dns-hook]
    names: ["*.k8s.example.org"]

routes:                   # required
  - routes.d              # every *.yaml and *.yml in this directory
  - extra/legacy.yaml

# Load balancers in front of the router whose X-Forwarded-* headers are trusted. Default: none.
trusted_proxies:
  - 192.0.2.10
  - 2001:db8:1::/64

# TCP load balancers that pass the client address with the PROXY protocol. Default: none.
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
  response_head: 0        # disabled, for long polling and watches
  connect: 3s             # also how long an endpoint's host may leave a request unacknowledged
  upstream_idle: 55s      # must be below the ingress controller's 75s
  upgraded_idle: 1h
  ejection: 5s
  slow_start: 10s
  drain_delay: 0          # with a virtual IP or health-checked DNS: 5s, or as long as failover takes
  drain: 30s
  upgrade_drain: 24h

limits:
  head_bytes: 32KiB
  head_fields: 100
  connections: 20000      # per worker thread
  idle_per_endpoint: 256  # per worker thread
  h2_streams: 128
  # buffer_memory: 2GiB   # default: an eighth of the host's memory
  # Default: none. Even then, a tenant never gets more than half of the capacity that others leave free.
  # per_tenant: {connections: 2000, requests: 5000, requests_per_second: 10000}
  # per_upstream: {connections: 1000}
  # tenants:
  #   acme: {per_tenant: {requests: 8000}}

upgrades: [websocket, SPDY/3.1]   # kubectl exec uses both
access_log: true
# access_log_file: /var/log/gatehouse/access.log   # default: standard output

# The last good copy of each certificate and route file, including private keys. It is used if a file
# is invalid at startup. Default: `registry.state`, or /var/lib/gatehouse/router.
state: /var/lib/gatehouse/router

# The route registry. Default: none, and routes come only from files. This router uses the embedded
# store; router-registry.yaml shows several routers that share etcd.
registry:
  api:                    # default: none, and this router accepts no announcements
    addresses: ["10.0.0.11:8444"]   # required
    certificate: certs/registry.crt # required, as is `key`
    key: certs/registry.key
    client_ca: ca/tenants.pem       # default: none, only tokens are accepted
    client_crl: ca/tenants.crl      # default: none, no client certificate is revoked
    operators: secrets/operators.tokens   # default: none, only certificates are accepted
    audit_log: /var/log/gatehouse/audit.jsonl   # default: only the process log
    requests_per_second: 50         # per credential
    routes_per_tenant: 1000
    instances_per_tenant: 1000      # announcing instances
    bytes_per_tenant: 64MiB         # stored size of routes and instances
  store: embedded
  state: /var/lib/gatehouse/router
  batch: 50ms             # 0 disables batching
  ticket_rotation: 6h
