#!/bin/sh
# Installs a cluster on a distribution's published cloud image, unmodified. The weekly workflow runs it as root, on a disposable
# machine with KVM, libvirt and the internet.
# Usage: published_image.sh IMAGE_URL USER BINARIES
set -eu

url=$1 user=$2 provisioner=$(realpath "$3")/provisioner
image=/var/lib/libvirt/images/gatehouse-published.qcow2
cd "$(mktemp -d)"

curl --fail --location --silent --show-error --retry 5 --output "$image" "$url"
qemu-img resize "$image" 30G
ssh-keygen -q -t ed25519 -N '' -f key
printf '#cloud-config\nssh_authorized_keys: ["%s"]\n' "$(cat key.pub)" >user-data
trap 'virsh destroy gatehouse-published; virsh undefine gatehouse-published; rm "$image"' EXIT
virt-install --name gatehouse-published --memory 8192 --vcpus 4 --osinfo linux2022 --import --disk "$image" \
    --network network=default --cloud-init user-data=user-data --noautoconsole

on_host() { ssh -i key -o StrictHostKeyChecking=accept-new -o BatchMode=yes -o ConnectTimeout=5 "$user@$address" "$@"; }
for _ in $(seq 60); do
    address=$(virsh domifaddr gatehouse-published | awk '$3 == "ipv4" { sub("/.*", "", $4); print $4 }')
    if [ -n "$address" ] && on_host true; then break; fi
    sleep 5
done

"$provisioner" bundle create --output bundle.tar
cat >cluster.yaml <<END
name: published
plan: single
version: "$(jq -r .versions.kubernetes bundle.lock)"
bundle: bundle.tar
ssh: {user: $user, key: key}
masters: [{name: host, address: $address}]
dns: {zone: k8s.example.org}
routers: [{name: hypervisor, addresses: ["${address%.*}.1"]}]
components: {registrar: false}
edge: {mutual_tls: false}
END
"$provisioner" apply --yes
"$provisioner" plan
