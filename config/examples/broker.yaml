# yaml-language-server: $schema=../schemas/broker.json
# The settings of `provisioner serve`. Relative paths are resolved against this file's directory.
listen: 0.0.0.0:8445
certificate: broker.crt
key: broker.key
admin: 127.0.0.1:9445     # the fleet page and /metrics
plans: plans.yaml

accounts:
  - name: cloud-foundry   # a platform: each of its organizations is a tenant
    password_file: secrets/cloud-foundry
    marketplace: true
  - name: acme            # a tenant that uses gatehouse and the console
    password_file: secrets/acme
    # admins: [acme-platform]       # groups at the provider below
    # viewers: [acme-developers]

# oidc:                   # people log in as themselves
#   issuer: https://login.example.org/realms/staff
#   client_id: gatehouse
#   client_secret_file: secrets/oidc

quota: {clusters: 5, hosts: 20}
tenants:
  acme: {clusters: 20, hosts: 100}

provider:
  command: [provisioner, pool, --file, pool.yaml]

backups:
  key: secrets/backup.key # from `provisioner backup key`
  every: 24h
  undelete_within: 7d

maintenance:
  window: Sat,Sun 02:00-06:00   # UTC; tenants can choose their own
  replace_after: 10m
