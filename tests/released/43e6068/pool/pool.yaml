state: state
ssh: {user: ops, key: /var/lib/gatehouse/ssh-key}
reimage: {command: [sh, hook, reimage]}
resize: {command: [sh, hook, resize]}
hosts:
  - {name: leased, address: 10.0.7.11, ssh: {port: 2222}}
  - {name: resized, address: 10.0.7.12}
  - {name: quarantined, address: 10.0.7.13}
  - {name: reimaged, address: 10.0.7.14}
  - {name: added, address: 10.0.7.16}
