# yaml-language-server: $schema=../schemas/router.json
# A minimal router. It listens on ports 80 and 443 on all addresses.
certificates:
  directory: certs        # NAME.crt and NAME.key
routes:
  - routes.d              # every *.yaml in this directory
