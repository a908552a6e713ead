# yaml-language-server: $schema=../schemas/openstack.json
# The project in which `provisioner openstack` creates the clusters' servers.
clouds: secrets/clouds.yaml
owner: k8s.example.org # tells this broker's servers from all others; never change it
image: debian-13
network: clusters
flavors:
  small: m1.medium # the other sizes get the smallest flavor that fits
