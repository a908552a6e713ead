#!/bin/bash
# How somebody installs Kubernetes with kubeadm who loses no time: hosts are prepared at once, with programs and images from here.
#     kubeadm.sh create MASTER WORKER | add MASTER WORKER | again MASTER | check MASTER
# Hosts are addresses.
set -euo pipefail

# With the cipher that the provisioner prefers.
on() { ssh -F ssh_config -c aes256-gcm@openssh.com -l root "$@"; }

# Pods' networks are told apart by the last number of their host. By its default route kubeadm knows a host's address.
unpack() {
    tar -C "$2" -c . | on "$1" "tar -x --no-same-owner -C / && sed -i 's/HOST/${1##*.}/' /etc/cni/net.d/10-pods.conflist &&
        sysctl -qw net.ipv4.ip_forward=1 && ip route replace default dev eth0 && systemctl daemon-reload && systemctl enable --quiet --now containerd && systemctl enable --quiet kubelet"
}

load() {
    local import='ctr --namespace k8s.io images import --local'
    on "$1" "ls /var/tmp/images/* | xargs -n 1 -P 0 $import && rm -r /var/tmp/images"
}

prepare() {
    unpack "$1" "$2"
    load "$1"
}

join() {
    on "$2" "kubeadm join $1:6443 --token abcdef.0123456789abcdef --discovery-token-unsafe-skip-ca-verification --ignore-preflight-errors all"
}

# There is no overlay network, which costs time: each host has a route to the pods of the other.
connect() {
    on "$1" "ip route replace 10.245.${2##*.}.0/24 via $2"
    on "$2" "ip route replace 10.245.${1##*.}.0/24 via $1"
}

ready() { on "$1" 'kubectl --kubeconfig /etc/kubernetes/admin.conf wait --for condition=Ready node --all --timeout 120s'; }

take_in() {
    connect "$1" "$2" &
    join "$1" "$2"
    wait $!
    ready "$1"
}

case $1 in
    create)
        prepare "$2" master &
        prepare "$3" worker
        wait $!
        on "$2" 'kubeadm init --config /etc/kubeadm.yaml --ignore-preflight-errors all --skip-phases addon/coredns'
        take_in "$2" "$3" ;;
    add)
        prepare "$3" worker
        take_in "$2" "$3" ;;
    again)
        on "$2" "kubeadm upgrade apply \$(kubeadm version -o short) --yes --ignore-preflight-errors all" ;;
    check)
        on "$2" 'kubectl --kubeconfig /etc/kubernetes/admin.conf --namespace kube-system rollout status daemonset/kube-proxy --timeout 120s'
esac
