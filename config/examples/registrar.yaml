# yaml-language-server: $schema=../schemas/registrar.json
# The registrar of one host: announces the host's healthy endpoints to every registry.
tenant: acme
instance: worker-21       # default: the host name
registries:
  - https://edge-1.example.org:8444
  - https://edge-2.example.org:8444
  - https://[fd00::13]:8444
ca: ca/registry.pem       # default: the system's CAs

# Either a client certificate or a token.
credentials:
  certificate: certs/registrar.crt
  key: certs/registrar.key
  # token: secrets/registrar.token

ttl: 60s                  # 5s to 1h
renew: 20s                # at most half of ttl
admin: 127.0.0.1:9181     # metrics and health; default: none
# admin_allow: [10.0.0.9] # who may connect; required unless admin is a loopback address

routes:                   # at most 32
  - host: "*-apps-7.k8s.example.org"
    endpoint: 10.0.7.21:31380
    shared: false         # whether other tenants may own more specific names under this wildcard
    check:
      kind: http
      url: http://127.0.0.1:31380/healthz
      interval: 5s
      timeout: 2s
      failures: 2         # consecutive failures before the route is withdrawn
      successes: 1        # consecutive successes before it is announced again
  - host: api-7.k8s.example.org
    endpoint: 10.0.7.21:8443
    protocol: http2       # default: http1
    tls:
      server_name: kubernetes.default.svc
      ca: ca/acme-7.pem
    check:
      kind: tcp           # connects to the endpoint unless `address` is set
  - host: batch-7.k8s.example.org
    endpoint: 10.0.7.21:9000
    check:
      kind: script        # run without a shell; exit code 0 is healthy
      command: [/usr/local/bin/batch-healthy, --quick]
      interval: 30s
      timeout: 10s
