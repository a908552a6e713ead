# yaml-language-server: $schema=../../schemas/routes.json
# Routes of tenant acme: the applications of its cluster 7 and that cluster's API.
tenant: acme

upstreams:
  # The ingress controller on every worker, over TLS on its NodePort.
  workers:
    endpoints: ["10.0.7.21:31390", "10.0.7.22:31390"]
    tls:
      server_name: ingress.acme-7.internal
      ca: ../ca/acme-7.pem
  # kube-apiserver on every master.
  masters:
    endpoints: ["10.0.7.11:8443", "10.0.7.12:8443", "10.0.7.13:8443"]
    tls:
      server_name: kubernetes.default.svc
      ca: ../ca/acme-7.pem

routes:
  # The wildcard matches one or more characters, but never a dot.
  - host: "*-apps-7.k8s.example.org"
    upstream: workers
  - host: api-7.k8s.example.org
    upstream: masters
