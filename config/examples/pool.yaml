# yaml-language-server: $schema=../schemas/pool.json
# The hosts that `provisioner pool` leases to clusters.
reimage:
  command: [./reimage.sh] # must succeed before a released host is leased again
  timeout: 20m
ssh:
  key: secrets/ssh-key
hosts:
  - {name: rack1-01, address: 10.0.7.11}
  - {name: rack1-02, address: 10.0.7.12, size: medium}
  - {name: rack1-03, address: 10.0.7.13, size: large}
