# yaml-language-server: $schema=../../schemas/routes.json
# Routes of tenant globex: a whole zone, and a test machine with a self-signed certificate.
tenant: globex

upstreams:
  workers:
    protocol: http2       # the default is http1
    endpoints: ["10.0.8.21:31380", "[fd00:8::22]:31380"]
    check:                # active health check; default: none, and unreachable endpoints are skipped
      path: /healthz      # default: only check that a connection succeeds
      interval: 5s
      timeout: 2s
      failures: 2         # consecutive failures before an endpoint is marked unhealthy
  staging:
    endpoints: ["10.0.8.40:8443"]
    tls:
      server_name: staging.globex.example
      verify: insecure-accept-any-certificate

routes:
  - host: "*.globex.example.org"
    upstream: workers
    shared: true          # other tenants may own names under this wildcard
  - host: staging.globex.example.org
    upstream: staging
